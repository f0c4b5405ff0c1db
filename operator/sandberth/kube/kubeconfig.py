"""Finds the API server and credentials in a kubeconfig or the pod's service account.

The official client (`credentials.py`) loads the server, certificates, keys and token of a kubeconfig. Three things
stay here. Several files are merged as by kubectl: the library takes the last current-context, kubectl the first. A
token file is read again while the process runs. `loginplugin.py` runs `exec` programs: the library sets no time limit,
and goes on without credentials when one fails. `auth-provider`, passwords and impersonation are rejected by name.
"""

import os
import ssl
import tempfile
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from sandberth.core.errors import SandberthError
from sandberth.kube import credentials
from sandberth.kube.documents import paste_hint, read_documents, text_of
from sandberth.kube.loginplugin import LoginCommand, LoginError, LoginToken
from sandberth.kube.tls import client_context

Loader = Callable[[Mapping[str, Any], Mapping[str, Any], str], credentials.Credentials]
SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_REREAD_SECONDS = 10.0
_IN_MEMORY = "/dev/shm"  # noqa: S108 - keys stay off the disk, and it is writable under a read-only root
_LOADING = threading.Lock()  # `kubernetes.config` shares its temporary files between threads
_FILE_FIELDS = ("certificate-authority", "client-certificate", "client-key")
_UNSUPPORTED = ("auth-provider", "username", "password", "as", "as-groups", "as-uid", "as-user-extra")


class KubeconfigError(SandberthError):
    """The kubeconfig cannot be used. `source` names the file or location."""

    def __init__(self, source: str, message: str) -> None:
        super().__init__(f"{source}: {message}")
        self.source = source


class TokenSource(Protocol):
    """Where the bearer token of the next request comes from."""

    def token(self) -> str | None:
        """Return the token to send, None for no token."""

    def reread(self) -> str | None:
        """Return the token as it is now, after the server rejected the last one."""

    def takes_long(self) -> bool:
        """Return whether the next `token` call runs a program."""


@dataclass(frozen=True, slots=True)
class StaticToken:
    """A token that never changes, or none at all."""

    value: str | None = None

    def __repr__(self) -> str:
        return f"{type(self).__name__}()"  # keeps the token out of logs

    def token(self) -> str | None:
        """Return the token."""
        return self.value

    def reread(self) -> str | None:
        """Return the same token: there is nothing to read again."""
        return self.value

    def takes_long(self) -> bool:
        """Return False."""
        return False


class TokenFile:
    """A token in a file that another process renews, such as the kubelet.

    Read again every ten seconds: a projected token is valid for minutes after its successor was written. While the
    file cannot be read the last token stays.
    """

    def __init__(self, path: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._path = path
        self._clock = clock
        self._token: str | None = None
        self._read_at: float | None = None

    def token(self) -> str | None:
        """Return the token, at most ten seconds old."""
        if self._read_at is None or self._clock() - self._read_at >= _REREAD_SECONDS:
            return self.reread()
        return self._token

    def reread(self) -> str | None:
        """Return the token that the file holds now."""
        self._read_at = self._clock()
        try:
            self._token = text_of(self._path.read_bytes()).strip() or self._token
        except (OSError, ValueError) as error:
            if self._token is None:
                raise KubeconfigError(str(self._path), f"the token cannot be read: {error}") from error
        return self._token

    def takes_long(self) -> bool:
        """Return False."""
        return False


@dataclass(frozen=True, slots=True)
class ClusterAccess:
    """One API server, and how to reach it as one user. `tls` is None for plain HTTP."""

    server: str
    tls: ssl.SSLContext | None = None
    tokens: TokenSource = StaticToken()
    namespace: str = "default"
    server_hostname: str | None = None  # expected certificate name, if not the URL's host
    proxy: str | None = None


def cluster_access(
    path: str | Path | None = None, *, context: str | None = None, load: Loader = credentials.load
) -> ClusterAccess:
    """Return the cluster to use: `path`, else $KUBECONFIG, else ~/.kube/config, else the pod's service account.

    Raises KubeconfigError, which names what was tried.
    """
    if path is not None:
        return from_kubeconfig(Path(path).expanduser(), context=context, load=load)
    listed = [Path(item).expanduser() for item in os.environ.get("KUBECONFIG", "").split(os.pathsep) if item]
    candidates = listed or [Path("~/.kube/config").expanduser()]
    if files := [candidate for candidate in candidates if candidate.is_file()]:
        return from_kubeconfig(*files, context=context, load=load)
    if (SERVICE_ACCOUNT / "token").is_file():
        return in_cluster()
    tried = ", ".join(str(candidate) for candidate in candidates)
    raise KubeconfigError(tried, "no such kubeconfig, and not inside a pod; name one with --kubeconfig or $KUBECONFIG")


def in_cluster(folder: Path = SERVICE_ACCOUNT, environ: Mapping[str, str] = os.environ) -> ClusterAccess:
    """Return the cluster that this pod runs in, as the pod's own service account."""
    host, port = environ.get("KUBERNETES_SERVICE_HOST"), environ.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        raise KubeconfigError("KUBERNETES_SERVICE_HOST", "not set, so this is not a pod with a service account")
    tokens = TokenFile(folder / "token")
    tokens.reread()
    try:
        context = client_context(folder / "ca.crt")
    except (OSError, ssl.SSLError) as error:
        raise KubeconfigError(str(folder / "ca.crt"), f"the certificate cannot be used: {error}") from error
    namespace_file = folder / "namespace"
    namespace = namespace_file.read_text(encoding="utf-8").strip() if namespace_file.is_file() else "default"
    host = f"[{host}]" if ":" in host else host
    return ClusterAccess(f"https://{host}:{port}", context, tokens, namespace)


def from_kubeconfig(*files: Path, context: str | None = None, load: Loader = credentials.load) -> ClusterAccess:
    """Return the cluster of `context`, by default the current one. Raises KubeconfigError.

    Several files are merged as by kubectl: the first definition wins.
    """
    return _Kubeconfig({file: _document(file) for file in files}).access(context, load)


def _document(file: Path) -> Mapping[str, Any]:
    try:
        document = next(iter(read_documents(text := text_of(file.read_bytes()), numbers=False)), None) or {}
    except OSError as error:
        raise KubeconfigError(str(file), f"cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise KubeconfigError(str(file), f"is not YAML: {error}") from error
    if not isinstance(document, dict):
        raise KubeconfigError(str(file), f"is not a kubeconfig{paste_hint(text)}")
    for kind in ("cluster", "context", "user"):
        entries = document.get(f"{kind}s") or []
        if not isinstance(entries, list) or not all(
            isinstance(each, dict) and isinstance(each.get(kind) or {}, dict) for each in entries
        ):
            raise KubeconfigError(
                str(file), f"{kind}s must be a list of entries with name and {kind}{paste_hint(text)}"
            )
    return document


@dataclass(frozen=True, slots=True)
class _Entry:
    """A context, cluster or user, with its file. Relative paths are resolved against that file."""

    file: Path
    name: Any
    fields: Mapping[str, Any]

    def get(self, field: str) -> Any:
        return self.fields.get(field)

    def static_fields(self) -> dict[str, Any]:
        """Return the non-empty, unchanging fields for `kubernetes.config`, with absolute paths."""
        given = {key: value for key, value in self.fields.items() if value and key not in {"exec", "tokenFile"}}
        return given | {key: str(self.beside(given[key]).resolve()) for key in _FILE_FIELDS if key in given}

    def beside(self, name: str) -> Path:
        return self.file.parent / name  # an absolute name stays as it is

    def error(self, message: str) -> KubeconfigError:
        return KubeconfigError(str(self.file), message)


@dataclass(frozen=True, slots=True)
class _Kubeconfig:
    documents: Mapping[Path, Mapping[str, Any]]

    def access(self, context_name: str | None, load: Loader) -> ClusterAccess:
        current = (document.get("current-context") for document in self.documents.values())
        context_name = context_name or next(filter(None, current), None)
        if not context_name:
            raise self._error("has no current-context; set one with `kubectl config use-context`")
        context = self._entry("context", context_name)
        cluster = self._entry("cluster", context.get("cluster"))
        user = self._entry("user", context.get("user")) if context.get("user") else _Entry(context.file, None, {})
        _refuse_unsupported(user)
        server = str(cluster.get("server") or "").rstrip("/")
        if not server.startswith(("https://", "http://")):
            raise cluster.error(f"cluster {cluster.name!r} has no server URL")
        if "@" in server:
            raise cluster.error(
                f"the server URL of cluster {cluster.name!r} holds a login; give the user a token instead"
            )
        return _access(cluster, user, context.get("namespace") or "default", load)

    def _entry(self, kind: str, name: Any) -> _Entry:
        for file, document in self.documents.items():
            for entry in document.get(f"{kind}s") or []:
                if entry.get("name") == name:
                    return _Entry(file, name, entry.get(kind) or {})
        raise self._error(f"there is no {kind} {name!r}")

    def _error(self, message: str) -> KubeconfigError:
        return KubeconfigError(", ".join(map(str, self.documents)), message)


def _proxy(cluster: _Entry, server: str) -> str | None:
    proxy: str | None = cluster.get("proxy-url") or _environment_proxy(server)
    if proxy is not None and not proxy.lower().startswith(("http://", "https://")):
        source = f"proxy-url of cluster {cluster.name!r}" if cluster.get("proxy-url") else "$HTTPS_PROXY or $HTTP_PROXY"
        kind = f"a {proxy.partition('://')[0]} proxy" if "://" in proxy else "a proxy without a scheme"
        raise cluster.error(f"{source}: {kind} is not supported; use an http:// or https:// proxy, or `kubectl proxy`")
    return proxy


def _environment_proxy(server: str) -> str | None:
    """Return the proxy that $HTTPS_PROXY and the like name for a server, as for kubectl: none for this machine."""
    from ipaddress import ip_address, ip_network  # noqa: PLC0415 - the reporter on every node needs none of it
    from urllib.parse import urlsplit  # noqa: PLC0415
    from urllib.request import getproxies_environment, proxy_bypass  # noqa: PLC0415

    url, proxies = urlsplit(server), getproxies_environment()
    host, proxy = url.hostname or "", proxies.get(url.scheme)
    if not proxy or host == "localhost" or proxy_bypass(host):
        return None
    with suppress(ValueError):
        address = ip_address(host)
        if address.is_loopback:
            return None
        for each in proxies.get("no", "").split(","):
            with suppress(ValueError):
                if address in ip_network(each.strip(), strict=False):
                    return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _refuse_unsupported(user: _Entry) -> None:
    for field in _UNSUPPORTED:
        if user.get(field):
            raise user.error(
                f"user {user.name!r} logs in with {field!r}, which is not supported; "
                "give it a token (`kubectl create token`), a tokenFile or a client certificate"
            )


def _renewed_tokens(user: _Entry, cluster: _Entry) -> TokenSource | None:
    if user.get("exec"):
        try:
            return LoginToken(LoginCommand.from_kubeconfig(user.get("exec"), user.file.parent, cluster.fields))
        except LoginError as error:
            raise user.error(f"user {user.name!r}: {error}") from error
    if user.get("tokenFile"):
        tokens = TokenFile(user.beside(user.get("tokenFile")))
        tokens.reread()
        return tokens
    return None


def _access(cluster: _Entry, user: _Entry, namespace: str, load: Loader) -> ClusterAccess:
    with _LOADING, tempfile.TemporaryDirectory(dir=_IN_MEMORY if os.access(_IN_MEMORY, os.W_OK) else None) as folder:
        try:
            loaded = load(cluster.static_fields(), user.static_fields(), folder)
            tls = None
            if loaded.server.startswith("https://"):
                tls = client_context(loaded.authority, verify=loaded.verify)
                if loaded.certificate and loaded.key:
                    tls.load_cert_chain(loaded.certificate, loaded.key)
        except (OSError, ValueError) as error:
            whose = f"the client-certificate or client-key of user {user.name!r}"
            raise cluster.error(
                f"the certificate-authority of cluster {cluster.name!r} or {whose} cannot be used: {error}"
            ) from error
    return ClusterAccess(
        server=loaded.server,
        tls=tls,
        tokens=_renewed_tokens(user, cluster) or StaticToken(loaded.token),
        namespace=namespace,
        server_hostname=loaded.server_name,
        proxy=_proxy(cluster, loaded.server),
    )
