"""Starts, monitors and stops the control plane processes of a local cluster."""

import random
import shutil
from collections.abc import Callable
from pathlib import Path

from sandberth.kube.interrupts import postponed
from sandberth.lab.cluster import processes
from sandberth.lab.cluster.api import ClusterApi
from sandberth.lab.cluster.controlplane import (
    BUILTIN_KUBELETS,
    PORT_NAMES,
    ClusterFolder,
    arguments,
    write_client_configs,
)
from sandberth.lab.cluster.errors import ClusterApiError, ClusterError, ClusterUnreachableError, ProgramFailedError
from sandberth.lab.cluster.packages import is_packaged, package_flags
from sandberth.lab.cluster.places import clusters_directory
from sandberth.lab.cluster.polling import wait_until
from sandberth.lab.cluster.ports import LOOPBACK, HeldPorts, accepts_connections
from sandberth.lab.cluster.state import ClusterOptions, ClusterState, Kubelets

READY_SECONDS = 120.0
# Health checks time out quickly, because an unrelated process that has taken the port may never respond.
_ANSWER_SECONDS = 3.0
_PORT_ATTEMPTS = 5
ADDRESS_IN_USE = "address already in use"


def programs_of(options: ClusterOptions) -> list[str]:
    """Return the control plane programs that a cluster with these options needs, in start order."""
    kubelets = BUILTIN_KUBELETS if options.kubelets == Kubelets.BUILTIN else "kwok"
    scheduler = ["kube-scheduler"] if options.scheduler else []
    return ["etcd", "kube-apiserver", "kube-controller-manager", kubelets, *scheduler]


def executables_of(options: ClusterOptions) -> list[str]:
    """Return what has to be downloaded or built for such a cluster."""
    return [name for name in (*programs_of(options), "kubectl") if name != BUILTIN_KUBELETS]


class RunningPrograms:
    """The running programs of one cluster. Each start is recorded in the state file at once."""

    def __init__(self, folder: ClusterFolder, state: ClusterState) -> None:
        self._folder = folder
        self.state = state

    @property
    def server(self) -> str:
        return f"https://{LOOPBACK}:{self.state.ports['kube-apiserver']}"

    def api(self, timeout_seconds: float = 30.0) -> ClusterApi:
        """Return a connection to the API server as the administrator. Use it in a `with` block."""
        pki = self._folder.pki
        return ClusterApi(self.server, pki / "ca.crt", pki / "admin.crt", pki / "admin.key", timeout_seconds)

    def start_all(self) -> None:
        """Choose ports, start the control plane, and wait until the API server and the controllers work."""
        for attempt in range(1, _PORT_ATTEMPTS + 1):
            try:
                self._start_servers()
                break
            except ProgramFailedError as error:
                if attempt == _PORT_ATTEMPTS or ADDRESS_IN_USE not in error.log.read_text(errors="replace"):
                    raise
                # Start again with new ports, because another process took one before a control
                # plane program could bind it.
                self.stop_all()
                error.log.unlink()
                shutil.rmtree(self._folder.directory / "etcd", ignore_errors=True)
        for name in programs_of(self.state.options):
            if name not in PORT_NAMES:
                self._start(name)
        # Wait for the default ServiceAccount, because Pods need it and it shows that kube-controller-manager works.
        account = "/api/v1/namespaces/default/serviceaccounts/default"
        self._wait("kube-controller-manager", lambda: self._get_succeeds(account))
        self.check()

    def stop_all(self) -> None:
        """Stop Sandberth's services and then the control plane, each in reverse start order."""
        for service in reversed(self.state.services.values()):
            processes.stop(service.process)
        for process in reversed(self.state.processes.values()):
            processes.stop(process)

    def stop(self, name: str, *, crash: bool) -> None:
        """Stop one program; its port stays assigned."""
        process = self._process(name)
        if crash:
            processes.kill(process)
        else:
            processes.stop(process)

    def restart(self, name: str) -> None:
        """Restart a stopped program with the same arguments. If it is a server, wait until it responds."""
        if not processes.is_running(self._process(name)):
            self._start(name)
        self._wait_until_it_answers(name)

    def check(self) -> None:
        """Raise ProgramFailedError for the first program that does not run."""
        for name, process in self.state.processes.items():
            if not processes.is_running(process):
                raise ProgramFailedError(name, "is not running", self._folder.log(name))

    def all_run(self) -> bool:
        known = self.state.processes
        return all(name in known and processes.is_running(known[name]) for name in programs_of(self.state.options))

    def is_ready(self) -> bool:
        return "kube-apiserver" in self.state.ports and self._get_succeeds("/readyz")

    def _start_servers(self) -> None:
        held = HeldPorts(PORT_NAMES, ports_of_all_clusters(), random.Random())
        try:
            self.state.ports = held.numbers
            self.state.write(self._folder.state)
            write_client_configs(self._folder, self.server)
            for name, ports in (("etcd", ("etcd", "etcd-peer")), ("kube-apiserver", ("kube-apiserver",))):
                held.release(*ports)
                self._start(name)
                self._wait_until_it_answers(name)
        finally:
            held.release()

    def _start(self, name: str) -> None:
        environment = processes.plain_environment(self._folder.directory)
        flags = arguments(name, self._folder, self.state.ports, audit=self.state.options.audit)
        program = Path(self.state.programs_directory) / name
        if is_packaged(program):
            flags += package_flags(name, self.state.options.nodes)
        is_builtin = name == BUILTIN_KUBELETS
        command = processes.python_command("sandberth.lab.cluster.kubelets") if is_builtin else [str(program)]
        with postponed():  # Nothing would stop a program that is missing from the state file.
            self.state.processes[name] = processes.start([*command, *flags], self._folder.log(name), environment)
            self.state.write(self._folder.state)

    def _wait_until_it_answers(self, name: str) -> None:
        if name == "etcd":
            self._wait(name, lambda: accepts_connections(self.state.ports["etcd"]))
        elif name == "kube-apiserver":
            self._wait(name, self.is_ready)

    def _wait(self, name: str, ready: Callable[[], bool]) -> None:
        def check() -> bool:
            # Check that the program still runs before probing its port, because another process may
            # have taken the port.
            if not processes.is_running(self.state.processes[name]):
                raise ProgramFailedError(name, "ended while starting", self._folder.log(name))
            return ready()

        if not wait_until(check, READY_SECONDS):
            raise ProgramFailedError(name, f"is not ready after {READY_SECONDS:.0f} s", self._folder.log(name))

    def _process(self, name: str) -> processes.LocalProcess:
        process = self.state.processes.get(name)
        if process is None:
            raise ClusterError(f"the cluster has no program {name}, only {', '.join(self.state.processes)}")
        return process

    def _get_succeeds(self, path: str) -> bool:
        try:
            with self.api(_ANSWER_SECONDS) as api:
                api.get(path)
        except ClusterApiError, ClusterUnreachableError, OSError:
            # OSError is raised if the cluster's certificate files are missing.
            return False
        return True


def cluster_at(server: str) -> tuple[str, ClusterState] | None:
    """Return the name and state of the local cluster at this URL, or None for another cluster."""
    for file in clusters_directory().glob("*/state.json") if server.startswith(f"https://{LOOPBACK}:") else ():
        state = ClusterState.read(file)
        if state is not None and server.endswith(f":{state.ports.get('kube-apiserver')}"):
            return file.parent.name, state
    return None


def programs_of_cluster(server: str) -> dict[str, int]:
    """Return the PIDs, by name, of the running programs of the local cluster at this URL. Other clusters have none."""
    if (cluster := cluster_at(server)) is None:
        return {}
    _, state = cluster
    found = state.processes | {name: each.process for name, each in state.services.items()}
    return {name: process.pid for name, process in found.items() if processes.is_running(process)}


def scheduler_ceilings_of_cluster(server: str) -> bool | None:
    """Return whether the local cluster at this URL has --scheduler-ceilings. None if it has no optional scheduler."""
    if (cluster := cluster_at(server)) is None:
        return None
    _, state = cluster
    return state.options.scheduler_ceilings if "scores" in state.services else None


def ports_of_all_clusters() -> set[int]:
    """Return the ports assigned to any local cluster, including those of stopped programs."""
    states = map(ClusterState.read, clusters_directory().glob("*/state.json"))
    return {port for state in states if state is not None for port in state.used_ports}
