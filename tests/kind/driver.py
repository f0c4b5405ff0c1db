"""Helpers for tests on the kind cluster: kubectl, docker, and waits that report the cluster's state on failure."""

import itertools
import json
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

import yaml

from sandberth.kube import names
from sandberth.lab.cluster.api import ClusterApi
from sandberth.lab.cluster.errors import ClusterApiError, ClusterUnreachableError
from sandberth.lab.cluster.kind.cluster import KindCluster
from sandberth.lab.cluster.kind.docker import Docker
from tests.support.recovery import recreating

Object = dict[str, Any]

IMAGE = "sandberth:dev"  # The Sandberth image is loaded on every node, and contains a shell and Python.
# The SLEEPING command traps SIGTERM so that its Pod stops at once; PID 1 ignores the signal by default. A shell needs
# so little memory that a few hundred Sandboxes fit on one machine.
SLEEPING = ("sh", "-c", "trap 'exit 0' TERM; sleep 86400 & wait")
BUSY_LOOP = ("python3", "-c", "import signal, sys; signal.signal(15, lambda *_: sys.exit())\nwhile True: pass")
GREETING = ("sh", "-c", "trap 'exit 0' TERM; echo hello; sleep 86400 & wait")
_NUMBERS = itertools.count(1)
_CLUSTER_OPTIONS = ("--context", "--kubeconfig", "--cluster", "--server", "-s", "--user", "--token")
_PATHS = {  # Maps each kind to its API path and plural name.
    names.SANDBOX_KIND: (f"apis/{names.API_VERSION}", names.SANDBOXES),
    names.NODECAPACITY_KIND: (f"apis/{names.API_VERSION}", names.NODECAPACITIES),
    names.SANDBOXPOOL_KIND: (f"apis/{names.API_VERSION}", names.SANDBOXPOOLS),
    "Pod": ("api/v1", "pods"),
    "Node": ("api/v1", "nodes"),
    "Event": ("api/v1", "events"),
    "ConfigMap": ("api/v1", "configmaps"),
    "Namespace": ("api/v1", "namespaces"),
    "ServiceAccount": ("api/v1", "serviceaccounts"),
    "PersistentVolumeClaim": ("api/v1", "persistentvolumeclaims"),
    "Deployment": ("apis/apps/v1", "deployments"),
    "DaemonSet": ("apis/apps/v1", "daemonsets"),
}


class ForeignClusterError(RuntimeError):
    """The tests were pointed at a cluster other than the kind cluster that they created."""


def own_context(kubeconfig: Path, cluster: str) -> str:
    """Return the test cluster's context. Raises ForeignClusterError if the file names another context or host."""
    config = yaml.safe_load(kubeconfig.read_text())
    expected = f"kind-{cluster}"
    present = config.get("current-context")
    if present != expected:
        raise ForeignClusterError(f"the tests run against {expected} only; {kubeconfig} points at {present}")
    contexts = [each["name"] for each in config["contexts"]]
    servers = [each["cluster"]["server"] for each in config["clusters"]]
    if contexts != [expected] or not all(server.startswith("https://127.0.0.1:") for server in servers):
        raise ForeignClusterError(f"{kubeconfig} names more than {expected} on this machine: {contexts}, {servers}")
    return expected


def a_sandbox(
    name: str = "box",
    *,
    cpu: str = "50m",
    memory: str = "32Mi",
    command: Sequence[str] = SLEEPING,
    image: str = IMAGE,
    **fields: Any,
) -> Object:
    """Return a Sandbox manifest that by default runs until it is deleted. `fields` are added to its spec."""
    spec = recreating({"image": image, "command": list(command), "resources": {"cpu": cpu, "memory": memory}} | fields)
    return {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "metadata": {"name": name}, "spec": spec}


class ClusterDriver:
    """Runs commands against a kind cluster that has Sandberth installed, and reads its objects."""

    def __init__(self, kind: KindCluster) -> None:
        self.kind = kind
        self.context = own_context(kind.kubeconfig, kind.cluster)
        self._reading = threading.local()

    @property
    def docker(self) -> Docker:
        """The Docker client for the machine that hosts the kind cluster."""
        return self.kind.docker

    @property
    def control_plane(self) -> str:
        """The name of the control-plane Node, which is also the name of its Docker container."""
        return self.kind.control_plane

    @cached_property
    def workers(self) -> list[str]:
        """The names of the worker Nodes, which are also the names of their Docker containers."""
        return self.kind.workers()

    def api(self) -> ClusterApi:
        """Return an API connection with administrator rights. Use it in a `with` block, which closes it."""
        return self.kind.api()

    def kubectl(
        self, *arguments: str, text: str = "", check: bool = True, timeout_seconds: float = 120
    ) -> subprocess.CompletedProcess[str]:
        """Run kubectl as the cluster's administrator. Raises ForeignClusterError if an option selects another cluster.

        Arguments after "--" are the command of an exec, and are not checked.
        """
        own = arguments[: arguments.index("--")] if "--" in arguments else arguments
        leading = [each for each in own if each.partition("=")[0] in _CLUSTER_OPTIONS]
        if leading:
            raise ForeignClusterError(f"kubectl in these tests is bound to {self.context}; leave out {leading[0]}")
        bound = ["--kubeconfig", str(self.kind.kubeconfig), "--context", self.context]
        done = subprocess.run(
            [str(self.kind.kubectl), *bound, *arguments],
            input=text,
            capture_output=True,
            text=True,
            check=False,
            timeout=timeout_seconds,
        )
        assert not check or done.returncode == 0, f"kubectl {' '.join(arguments)}: {done.stderr.strip()}"
        return done

    def apply(self, what: str | Object | Sequence[Object], namespace: str = "default") -> None:
        """Run `kubectl apply` on YAML text, one object, or a list of objects."""
        objects = [what] if isinstance(what, dict) else what
        text = objects if isinstance(objects, str) else yaml.safe_dump_all(list(objects))
        self.kubectl("apply", "--namespace", namespace, "--filename=-", text=text)

    def exec(self, pod: str, *command: str, namespace: str = "default", check: bool = True) -> str:
        """Run a command in a Pod's first container, and return its standard output."""
        return self.kubectl("exec", "--namespace", namespace, pod, "--", *command, check=check).stdout

    def logs(self, pod: str, namespace: str = "default") -> str:
        """Return the log of a Pod's container."""
        return self.kubectl("logs", "--namespace", namespace, pod).stdout

    def on_node(self, node: str, *command: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command in the Docker container of a kind node."""
        argv = [str(self.docker.program), "exec", node, *command]
        done = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=120)
        assert not check or done.returncode == 0, f"{' '.join(command)} on {node}: {done.stderr.strip()}"
        return done

    def get(self, kind: str, name: str, namespace: str | None = None) -> Object | None:
        """Return a Kubernetes object, or None if it does not exist."""
        try:
            found: Object = self.read(f"{path_of(kind, namespace)}/{name}")
        except ClusterApiError as error:
            if error.status == 404:
                return None
            raise
        return found

    def list(self, kind: str, namespace: str | None = None) -> list[Object]:
        """Return the objects of one kind in a namespace, or in all namespaces if `namespace` is None."""
        items: list[Object] = self.read(path_of(kind, namespace))["items"]
        return items

    def read(self, path: str) -> Any:
        """GET a path from the API server. The connection stays open, because waits poll repeatedly."""
        if not hasattr(self._reading, "api"):
            self._reading.api = self.api()
        try:
            return self._reading.api.get(path)
        # Retry once, because the API server may have closed the connection while it was idle.
        except ClusterUnreachableError:
            return self._reading.api.get(path)

    def phase(self, sandbox: str, namespace: str = "default") -> str:
        """Return the phase of a Sandbox, or "" if it has none yet."""
        found = self.get(names.SANDBOX_KIND, sandbox, namespace) or {}
        return str(found.get("status", {}).get("phase", ""))

    def node_of(self, sandbox: str, namespace: str = "default") -> str:
        """Return the node of a Sandbox, or "" if it has not been placed yet."""
        found = self.get(names.SANDBOX_KIND, sandbox, namespace) or {}
        return str(found.get("status", {}).get("nodeName", ""))

    def wait[T](self, predicate: Callable[[], T], what: str, seconds: float = 60, namespace: str | None = None) -> T:
        """Poll `predicate` and return its first true value. On timeout, fail and show the namespace's state."""
        deadline = time.monotonic() + seconds
        while True:
            value = predicate()
            if value:
                return value
            if time.monotonic() > deadline:
                state = self.diagnostics(namespace or "default")
                raise AssertionError(f"not within {seconds:g} s: {what}; last seen: {value!r}\n{state}")
            time.sleep(0.2)

    def wait_for_phase(
        self, sandbox: str, phase: str = names.Phase.RUNNING, namespace: str = "default", seconds: float = 60
    ) -> Object:
        """Wait until the Sandbox is in the given phase, and return it."""
        what = f"Sandbox {sandbox} is {phase}"
        self.wait(lambda: self.phase(sandbox, namespace) == phase, what, seconds, namespace)
        found = self.get(names.SANDBOX_KIND, sandbox, namespace)
        assert found is not None
        return found

    def diagnostics(self, namespace: str) -> str:
        """Return a namespace's state and the operator's latest log lines, for failure messages."""
        parts = [
            self.kubectl(*arguments, check=False).stdout.strip()
            for arguments in (
                ("get", "nodes,nodecapacities", "--output=wide"),
                ("get", "sandboxes.sandberth.dev,pods", "--namespace", namespace, "--output=wide"),
                ("get", "events", "--namespace", namespace, "--sort-by=.lastTimestamp"),
                ("logs", "--namespace", names.NAMESPACE, "deployment/sandberth-operator", "--tail=20"),
            )
        ]
        statuses = {
            each["metadata"]["name"]: each.get("status", {}).get("conditions", [])
            for each in self.list(names.SANDBOX_KIND, namespace)
        }
        return "\n\n".join([*parts, json.dumps(statuses, indent=1)])


def path_of(kind: str, namespace: str | None) -> str:
    """Return the API path of a kind's objects, in one namespace or in all."""
    group, plural = _PATHS[kind]
    return f"/{group}/{plural}" if namespace is None else f"/{group}/namespaces/{namespace}/{plural}"


@contextmanager
def new_namespace(cluster: ClusterDriver) -> Iterator[str]:
    """Create a namespace. Afterwards delete it with its contents, without waiting for the deletion."""
    name = f"t-{os.getpid()}-{next(_NUMBERS)}"
    with cluster.api() as api:
        api.post("/api/v1/namespaces", {"metadata": {"name": name}})
    cluster.wait(lambda: cluster.get("ServiceAccount", "default", name), f"the default account of {name}")
    try:
        yield name
    finally:
        with (
            cluster.api() as api,
            suppress(ClusterApiError),
        ):  # The test may have removed the Sandbox CRD or the namespace.
            # Delete the Sandboxes first, so that their Pods are not recreated.
            api.request("DELETE", path_of(names.SANDBOX_KIND, name))
            api.request("DELETE", f"/api/v1/namespaces/{name}")
