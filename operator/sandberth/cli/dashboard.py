"""`sandberth dashboard`: the operator's or the scheduler's dashboard in a browser, through kubectl's port-forward."""

import json
import os
import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from threading import Thread
from typing import Annotated, Any

import typer

from sandberth.cli.outcome import interruptible
from sandberth.cli.question import Context, InstalledNamespace, Kubeconfig
from sandberth.core.errors import SandberthError
from sandberth.kube import names

_POLL_SECONDS = 5.0
_PAUSE_SECONDS = 1.0
_ATTEMPTS = 60  # Stop reconnecting after a minute, because the operator is then unlikely to return by itself.
_ANSWER_SECONDS = 30.0


class ForwardError(SandberthError):
    """The dashboard cannot be reached."""


class Kubectl:
    """kubectl with this kubeconfig, context and namespace. Raises ForwardError if there is none on PATH."""

    def __init__(self, kubeconfig: Path | None, context: str | None, namespace: str) -> None:
        program = shutil.which("kubectl")
        if program is None:
            raise ForwardError("kubectl is not on PATH; install it to forward the port")
        access = ["--kubeconfig", str(kubeconfig)] if kubeconfig is not None else []
        access += ["--context", context] if context is not None else []
        self._command = [program, *access, "--namespace", namespace]

    def get(self, *what: str) -> dict[str, Any] | None:
        """Return the decoded JSON, or None if there is no output. Raises ForwardError with kubectl's first error."""
        argv = [*self._command, "get", *what, "--ignore-not-found", "--output", "json"]
        try:
            done = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=_ANSWER_SECONDS)
        except subprocess.TimeoutExpired as error:
            raise ForwardError(f"the cluster does not respond within {_ANSWER_SECONDS:.0f} s") from error
        if done.returncode != 0:
            said = (done.stderr.strip().splitlines() or ["kubectl failed without a message"])[-1]
            raise ForwardError(said.removeprefix("error: "))
        answer: dict[str, Any] | None = json.loads(done.stdout) if done.stdout.strip() else None
        return answer

    def forward(self, pod: str, local: int, remote: int) -> "Forward":
        """Forward a local port (0: any free one) to a Pod's port. Raises ForwardError."""
        ports = f"{local or ''}:{remote}"
        return Forward([*self._command, "port-forward", "--address", "127.0.0.1", f"pod/{pod}", ports])


class Forward:
    """A running port-forward; `port` is the local port."""

    def __init__(self, argv: list[str]) -> None:
        self._process = subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        said = self._line()
        if not said.startswith("Forwarding from "):
            self.stop()
            raise ForwardError(f"kubectl port-forward failed: {said.strip() or 'no error message'}")
        self.port = int(said.split(" -> ", maxsplit=1)[0].rpartition(":")[2])
        Thread(target=self._drain, daemon=True).start()  # kubectl logs each connection and would block on a full pipe.

    def ends_within(self, seconds: float) -> bool:
        """Return whether the process ends within the timeout."""
        try:
            self._process.wait(seconds)
        except subprocess.TimeoutExpired:
            return False
        return True

    def stop(self) -> None:
        """Stop the process."""
        self._process.terminate()
        try:
            self._process.wait(_PAUSE_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def _line(self) -> str:
        return self._process.stdout.readline() if self._process.stdout is not None else ""

    def _drain(self) -> None:
        while self._line():
            pass


def open_dashboard(
    *,
    name: Annotated[
        str | None, typer.Option(help="Name of a cluster on this machine; default: the one in $KUBECONFIG.")
    ] = None,
    port: Annotated[int, typer.Option(min=0, max=65535, help="Local port; 0: any free port.")] = 0,
    browser: Annotated[
        bool, typer.Option("--open/--no-open", help="Open a browser, or only print the address.")
    ] = True,
    scheduler: Annotated[
        bool, typer.Option("--scheduler", help="Show the decisions for Pods with `schedulerName: sandberth`.")
    ] = False,
    namespace: InstalledNamespace = names.NAMESPACE,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
) -> None:
    """Open the dashboard: forward a port to the leader's Pod, and follow leader changes.

    It runs until Ctrl-C. In a local cluster the operator is a local process, so no port is forwarded.

    Example: sandberth dashboard

    Example: sandberth dashboard --name default --no-open
    """
    cluster, kubeconfig = cluster_of(name, kubeconfig)
    if cluster is not None:
        from sandberth.cluster.local import LocalCluster  # noqa: PLC0415
        from sandberth.cluster.services import OPERATOR, SCORES, page_url  # noqa: PLC0415

        _show(page_url(LocalCluster(cluster), SCORES if scheduler else OPERATOR), browser=browser)
        return
    kubectl = Kubectl(kubeconfig, context, namespace)
    with interruptible(), suppress(KeyboardInterrupt):
        _follow(kubectl, "scheduler" if scheduler else "operator", namespace, port, browser=browser)


def cluster_of(name: str | None, kubeconfig: Path | None) -> tuple[str | None, Path | None]:
    """Return the local cluster selected by name or by the current kubeconfig, and the kubeconfig to use.

    A kind cluster is treated like any other cluster: only its kubeconfig is returned.
    """
    from sandberth.cluster.kind.cluster import KindCluster  # noqa: PLC0415
    from sandberth.cluster.local import LocalCluster  # noqa: PLC0415
    from sandberth.cluster.places import clusters_directory, is_cluster_name  # noqa: PLC0415

    if name is not None:
        kind = KindCluster(name)
        return (None, kind.kubeconfig) if kind.exists() else (name, None)
    folder = Path(kubeconfig or os.environ.get("KUBECONFIG", "")).absolute().parent
    is_cluster = folder.parent == clusters_directory().absolute() and is_cluster_name(folder.name)
    return (folder.name if is_cluster and LocalCluster(folder.name).exists() else None), kubeconfig


def _follow(kubectl: Kubectl, program: str, namespace: str, port: int, *, browser: bool) -> None:
    leader, remote = _leader(kubectl, program, namespace)
    forward = kubectl.forward(leader, port, remote)
    port = forward.port
    try:
        _show(f"http://127.0.0.1:{port}/", browser=browser)
        typer.echo(f"Forwarding to Pod {leader}; press Ctrl-C to stop.")
        while True:
            if not forward.ends_within(_POLL_SECONDS) and _still_leads(kubectl, program, namespace, leader):
                continue
            forward.stop()
            leader, forward = _again(kubectl, program, namespace, port)
            typer.echo(f"Now forwarding to Pod {leader}.")
    finally:
        forward.stop()


def _again(kubectl: Kubectl, program: str, namespace: str, port: int) -> tuple[str, Forward]:
    """Wait for a leader and forward the same port to it. Raises ForwardError after a minute."""
    for attempt in range(1, _ATTEMPTS + 1):
        try:
            leader, remote = _leader(kubectl, program, namespace)
            return leader, kubectl.forward(leader, port, remote)
        except SandberthError:
            if attempt == _ATTEMPTS:
                raise
            time.sleep(_PAUSE_SECONDS)
    raise AssertionError


def _leader(kubectl: Kubectl, program: str, namespace: str) -> tuple[str, int]:
    """Return the leader's Pod name and dashboard port. Raises SandberthError with a suggested fix."""
    from sandberth.kube.api.operatorpod import (  # noqa: PLC0415
        OBJECT_NAMES,
        PAGE_OPTION,
        PAGE_VARIABLE,
        NoOperatorPod,
        leading_pod,
        page_port,
        selector_of,
    )

    lease = kubectl.get("lease", OBJECT_NAMES[program])
    pods = kubectl.get("pods", "--selector", selector_of(program)) or {"items": []}
    try:
        pod = leading_pod(pods["items"], lease, program)
    except NoOperatorPod as error:
        raise ForwardError(
            f"no {program} found in namespace {namespace}: {error}; use --namespace for another namespace, or --name "
            "for a local cluster"
        ) from error
    remote = page_port(pod)
    if not remote:
        deployment = f"deployment/{OBJECT_NAMES[program]}"
        raise ForwardError(
            f"the dashboard is switched off: the {program} has no {PAGE_OPTION}; switch it on with: kubectl "
            f"--namespace {namespace} set env {deployment} {PAGE_VARIABLE}=8090"
        )
    return pod["metadata"]["name"], remote


def _still_leads(kubectl: Kubectl, program: str, namespace: str, leader: str) -> bool:
    """Return whether the Pod is still the leader; True if that cannot be checked now."""
    try:
        return _leader(kubectl, program, namespace)[0] == leader
    except SandberthError:
        return True


def _show(url: str, *, browser: bool) -> None:
    import webbrowser  # noqa: PLC0415

    typer.echo(f"The dashboard is at {url}")
    if browser and not webbrowser.open(url):
        typer.echo("no browser found; open the address manually", err=True)
