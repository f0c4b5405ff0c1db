"""Connection options and error messages for commands that query a cluster.

Commands import their connection options from this module, and connect through `ask` or `connected.with_client`.
"""

import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated
lazy import asyncio

import typer

from sandberth.cli.common.roles import missing_right_message
from sandberth.core.errors import SandberthError
from sandberth.kube import names
lazy from sandberth.kube.api.client import Client
lazy from sandberth.kube.api.errors import ApiError, Unreachable
lazy from sandberth.kube.api.kubeconfig import ClusterAccess, cluster_access

_CLUSTER = "Cluster"
_TIMEOUT_SECONDS = 30.0
_NAMESPACE = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
_NOBODY = "system:anonymous"  # The API server gives this user name to requests without credentials.
_FORBIDDEN = re.compile(
    r'User "(?P<user>[^"]*)" cannot (?P<verb>\S+) resource "(?P<resource>[^"]*)" in API group "(?P<group>[^"]*)"'
    r'(?: in the namespace "(?P<namespace>[^"]*)")?'
)


def namespace_name(text: str | None) -> str | None:
    """Return the namespace name unchanged. Raises BadParameter if it is invalid."""
    if text is not None and _NAMESPACE.fullmatch(text) is None:
        raise typer.BadParameter(f"{text!r} is not a valid namespace name: 1 to 63 of a-z, 0-9 and inner dashes")
    return text


Kubeconfig = Annotated[
    Path | None,
    typer.Option(
        envvar="SANDBERTH_KUBECONFIG",
        help="Kubeconfig; default: $KUBECONFIG, else ~/.kube/config, else in-cluster.",
        rich_help_panel=_CLUSTER,
    ),
]
Context = Annotated[
    str | None, typer.Option(help="Context of the kubeconfig; default: its current one.", rich_help_panel=_CLUSTER)
]
Namespace = Annotated[
    str | None,
    typer.Option(
        "--namespace",
        "-n",
        callback=lambda text: namespace_name(text or None),  # As in kubectl, an empty namespace counts as unset.
        help="Namespace; default: the context's.",
        rich_help_panel=_CLUSTER,
    ),
]
AllNamespaces = Annotated[
    bool, typer.Option("--all-namespaces", "-A", help="All namespaces.", rich_help_panel=_CLUSTER)
]
OperatorNamespace = Annotated[
    str,
    typer.Option(
        "--operator-namespace",
        envvar="SANDBERTH_NAMESPACE",
        callback=namespace_name,
        help="Namespace of the operator and its ConfigMap of flags.",
        rich_help_panel=_CLUSTER,
    ),
]
InstalledNamespace = Annotated[
    str,
    typer.Option(
        "--namespace",
        "--operator-namespace",
        "-n",
        envvar="SANDBERTH_NAMESPACE",
        callback=namespace_name,
        help="Namespace that Sandberth is installed in.",
        rich_help_panel=_CLUSTER,
    ),
]


class NoAnswer(SandberthError):  # noqa: N818
    """A request failed or was rejected. The message suggests a fix."""


def ask[T](
    kubeconfig: Path | None,
    context: str | None,
    question: Callable[[Client], Awaitable[T]],
    *,
    timeout_seconds: float = _TIMEOUT_SECONDS,
) -> T:
    """Run `question` over one connection to the cluster and return its result.

    Raises KubeconfigError, or NoAnswer with a one-line hint if a request fails or is rejected.
    """
    access = cluster_access(kubeconfig, context=context)

    async def asking() -> T:
        async with Client(access, timeout_seconds=timeout_seconds) as client:
            return await question(client)

    with hints(access):
        return asyncio.run(asking())


@contextmanager
def hints(access: ClusterAccess) -> Iterator[None]:
    """Convert a failed or rejected API request into a NoAnswer error whose message suggests a fix."""
    try:
        yield
    except Unreachable as error:
        cause = error.__cause__ or error
        raise NoAnswer(
            f"no response from the API server {access.server}: {str(cause) or type(cause).__name__}; is the cluster "
            "up, and is it the right one (--kubeconfig FILE, --context NAME)?"
        ) from error
    except ApiError as error:
        if access.server.startswith("http://") and (error.status == 401 or _NOBODY in error.message):
            raise NoAnswer(
                f"the API server {access.server} wants credentials ({error.status}), but they are never sent without "
                "TLS: use an https:// server in the kubeconfig"
            ) from error
        raise NoAnswer(rejection_message(error)) from error


def rejection_message(error: ApiError) -> str:
    """Return a one-line message for a rejected request, with the fix."""
    if error.status == 401:
        return "the API server does not accept the kubeconfig's credentials (401): log in again, or renew the token"
    if error.status == 403 and (match := _FORBIDDEN.search(error.message)):
        if match["user"] == _NOBODY:  # An anonymous user needs to log in, so do not suggest a role binding.
            return "the API server got no credentials with the request (403): the kubeconfig's user has none, log in"
        return missing_right_message(**match.groupdict())
    if error.not_found and not error.is_absence:
        return (
            f"this cluster does not serve {names.API_VERSION}: Sandberth, or this version of it, is not installed; "
            "see docs/install.md"
        )
    if error.not_found:
        return error.message
    return str(error)
