"""Access to the test cluster: its objects, Sandberth's commands as subprocesses, and the audit log."""

import base64
import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml
from kubernetes import client, config
from kubernetes.client.exceptions import ApiException
from kubernetes.dynamic import DynamicClient

from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster, service_account_kubeconfig
from sandberth.lab.cluster.running import programs_of

Object = dict[str, Any]

CREDENTIAL = "authentication.kubernetes.io/credential-id"
API_VERSIONS = {
    names.SANDBOX_KIND: names.API_VERSION,
    names.NODECAPACITY_KIND: names.API_VERSION,
    names.SANDBOXPOOL_KIND: names.API_VERSION,
    "ResourceQuota": "v1",
    "LimitRange": "v1",
    "RuntimeClass": "node.k8s.io/v1",
    "PriorityClass": "scheduling.k8s.io/v1",
    "StorageClass": "storage.k8s.io/v1",
    "MutatingWebhookConfiguration": "admissionregistration.k8s.io/v1",
    "ValidatingWebhookConfiguration": "admissionregistration.k8s.io/v1",
    "NetworkPolicy": "networking.k8s.io/v1",
    "Lease": "coordination.k8s.io/v1",
    "ClusterRole": "rbac.authorization.k8s.io/v1",
    "RoleBinding": "rbac.authorization.k8s.io/v1",
    "ClusterRoleBinding": "rbac.authorization.k8s.io/v1",
}


def wait_for[T](claim: Callable[[], T | None], seconds: float = 20, what: str | Callable[[], str] = "") -> T:
    """Poll `claim` and return its first true value, or fail after `seconds`.

    `what` describes the awaited state in the failure message. It may be a function that returns the description.
    """
    deadline = time.monotonic() + seconds
    while True:
        began = time.monotonic()
        value = claim()
        if value:
            return value
        if time.monotonic() > deadline:
            wanted = what() if callable(what) else what or claim
            raise AssertionError(f"not true within {seconds} s: {wanted}; last: {value!r}")
        # An expensive poll is repeated less often, so that it leaves CPU time for what it waits for.
        time.sleep(min(max(0.05, 4 * (time.monotonic() - began)), 1))


def restart_control_plane(cluster: LocalCluster) -> bool:
    """Restart any control plane process that has exited, and return whether the cluster is healthy.

    kube-scheduler sometimes exits when the API server crashes.
    """
    for name in programs_of(cluster.options):
        cluster.start_program(name)
    return cluster.healthy()


class Objects:
    """Reads and writes the test cluster's objects as its administrator, through the official client."""

    def __init__(self, cluster: LocalCluster, cache: Path, headers: Mapping[str, str] | None = None) -> None:
        self._cluster = cluster
        self._cache = cache
        configuration = client.Configuration()
        config.load_kube_config(str(cluster.kubeconfig), client_configuration=configuration)
        connection = client.ApiClient(configuration)
        connection.default_headers.update(headers or {})
        self._client = DynamicClient(connection, cache_file=str(cache))

    def impersonating(self, user: str, node: str | None = None) -> Objects:
        """Return a client that impersonates a user. With `node`, it acts as if its token were bound to that node."""
        headers = {"Impersonate-User": user}
        if node is not None:
            headers["Impersonate-Extra-authentication.kubernetes.io%2Fnode-name"] = node
        return Objects(self._cluster, self._cache, headers)

    def _kind(self, kind: str) -> Any:
        return self._client.resources.get(api_version=API_VERSIONS.get(kind, "v1"), kind=kind)

    def create(self, body: Object, **query: Any) -> Object:
        namespace = body["metadata"].get("namespace")
        result: Object = self._kind(body["kind"]).create(body=body, namespace=namespace, **query).to_dict()
        return result

    def get(self, kind: str, name: str, namespace: str | None = None) -> Object | None:
        try:
            result: Object = self._kind(kind).get(name=name, namespace=namespace).to_dict()
        except ApiException as error:
            if error.status == 404:
                return None
            raise
        return result

    def list(self, kind: str, namespace: str | None = None, **query: Any) -> list[Object]:
        result: list[Object] = self._kind(kind).get(namespace=namespace, **query).to_dict()["items"]
        return result

    def patch(
        self,
        kind: str,
        name: str,
        body: Object | Sequence[Object],
        namespace: str | None = None,
        *,
        status: bool = False,
    ) -> Object:
        """Send a merge patch, or a JSON patch if the body is a list."""
        resource = self._kind(kind)
        target = resource.status if status else resource
        content_type = f"application/{'merge' if isinstance(body, Mapping) else 'json'}-patch+json"
        result: Object = target.patch(name=name, namespace=namespace, body=body, content_type=content_type).to_dict()
        return result

    def delete(self, kind: str, name: str, namespace: str | None = None, **options: Any) -> None:
        try:
            self._kind(kind).delete(name=name, namespace=namespace, body=options or None)
        except ApiException as error:
            if error.status != 404:
                raise

    def delete_all(self, kind: str, namespace: str) -> None:
        self._kind(kind).delete(namespace=namespace, field_selector=f"metadata.namespace={namespace}")


@dataclass
class Program:
    """A Sandberth command that runs as a subprocess, with the permissions of its service account."""

    command: list[str]
    log: Path
    process: subprocess.Popen[bytes] | None = None
    environment: Mapping[str, str] = field(default_factory=dict)
    started_at: int = 0  # `started_at` is the offset in the log file at which the latest process began to write.

    def start(self) -> None:
        assert self.process is None or self.process.poll() is not None
        self.started_at = len(self.log.read_text()) if self.log.exists() else 0
        # Simulated nodes run no network check. Unlike the option, this variable suits old releases too.
        environment = {**os.environ, "SANDBERTH_TRUST_NETWORK_POLICIES": "true", **self.environment}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log, env=environment)

    def kill(self) -> None:
        """Send SIGKILL, so that the process cannot clean up."""
        self._end(signal.SIGKILL)

    def stop(self) -> int:
        """Send SIGTERM, as Kubernetes does, and return the exit code."""
        return self._end(signal.SIGTERM)

    def _end(self, number: signal.Signals) -> int:
        if self.process is None:
            return 0
        if self.process.poll() is None:
            self.process.send_signal(number)
        return self.process.wait(timeout=30)


class OperatorProgram(Program):
    """A `sandberth operator` process. Its metrics port is read from its log."""

    @property
    def credential(self) -> str:
        """The ID of this operator's token in the audit log. It distinguishes replicas, which share one user name."""
        access = yaml.safe_load(self.log.with_name("operator.kubeconfig").read_text())
        payload = access["users"][0]["user"]["token"].split(".")[1]
        return "JTI=" + str(json.loads(base64.urlsafe_b64decode(payload + "=="))["jti"])

    def wait_ready(self) -> None:
        wait_for(lambda: self.probe("readyz") == 200, 60, f"operator ready, see {self.log}")

    def restart(self) -> None:
        self.start()
        self.wait_ready()

    @contextmanager
    def with_options(self, *options: str):
        """Run the operator with further options, and afterwards as before."""
        usual = self.command
        self.stop()
        try:
            self.command = [*usual, *options]
            self.restart()
            yield
        finally:
            self.stop()
            self.command = usual
            self.restart()

    @property
    def port(self) -> int | None:
        """The metrics port of the latest run, or None until the operator has logged it."""
        lines = [line for line in self.log.read_text()[self.started_at :].splitlines() if "Probes and metrics" in line]
        return int(lines[-1].rstrip(".").rsplit(" ", 1)[1]) if lines else None

    def probe(self, path: str) -> int | None:
        return self.ask(path)[0]

    def ask(self, path: str) -> tuple[int | None, str]:
        """Return the status code and body of a probe. The code is None while the operator does not respond."""
        assert self.process is not None
        assert self.process.poll() is None, self.log.read_text()[-3000:]
        if self.port is None:
            return None, ""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/{path}", timeout=10) as answer:
                return int(answer.status), answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()
        except OSError:
            return None, ""

    def has_logged(self, *words: str) -> bool:
        """Return whether one log line of the latest run contains all of these words."""
        lines = self.log.read_text()[self.started_at :].splitlines()
        return any(all(word in line for word in words) for line in lines)

    def metrics(self) -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/metrics", timeout=20) as answer:
            text: str = answer.read().decode()
        return text


def operator_program(
    cluster: LocalCluster,
    folder: Path,
    *options: str,
    lease_duration: str = "0",
    account: str = names.OPERATOR_SERVICE_ACCOUNT,
    namespace: str = names.NAMESPACE,
) -> OperatorProgram:
    """Return an operator that is not started yet. Leader election is off by default, so that restarts are fast."""
    access = folder / "operator.kubeconfig"
    service_account_kubeconfig(cluster, namespace, account, access)
    command = [sys.executable, "-m", "sandberth", "operator", "--kubeconfig", str(access), "--namespace", namespace]
    command += ["--metrics-host", "127.0.0.1", "--metrics-port", "0", "--lease-duration", lease_duration, *options]
    return OperatorProgram(command, folder / "operator.log")


def reporter_program(cluster: LocalCluster, folder: Path, *options: str) -> Program:
    access = folder / "reporter.kubeconfig"
    service_account_kubeconfig(cluster, names.NAMESPACE, names.API_REPORTER_SERVICE_ACCOUNT, access)
    command = [sys.executable, "-m", "sandberth", "reporter", "--source", "api", "--kubeconfig", str(access), *options]
    return Program(command, folder / "reporter.log")


@dataclass(frozen=True)
class Write:
    """One write request by a Sandberth service account, read from the audit log."""

    user: str
    verb: str
    resource: str
    code: int
    namespace: str
    name: str
    credential: str


class AuditLog:
    """Reads the writes of Sandberth's service accounts. `since` is an offset that `position` returned earlier."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def position(self) -> int:
        return self._path.stat().st_size if self._path.exists() else 0

    def writes(self, since: int = 0, user: str = names.OPERATOR_SERVICE_ACCOUNT) -> list[Write]:
        if not self._path.exists():
            return []
        with self._path.open("rb") as log:
            log.seek(max(since - 1, 0))
            content = log.read()
        if since:
            content = content.partition(b"\n")[2]  # The offset `since` may be inside a log line, so skip that line.
        whole = content.rpartition(b"\n")[0]  # The API server may still be writing the audit log's last line.
        events = [json.loads(line) for line in whole.splitlines()]
        found = []
        for event in events:
            account = event["user"]["username"].rpartition(":")[2]
            reference = event.get("objectRef", {})
            resource = reference.get("resource", "")
            if reference.get("subresource"):
                resource += f"/{reference['subresource']}"
            if account == user and "dryRun=" not in event["requestURI"]:
                code = event.get("responseStatus", {}).get("code", 0)
                namespace = reference.get("namespace", "")
                name = reference.get("name", "")
                token = (event["user"].get("extra") or {}).get(CREDENTIAL, [""])[0]
                found.append(Write(account, event["verb"], resource, code, namespace, name, token))
        return found

    def count(self, since: int = 0) -> Counter[tuple[str, str]]:
        return Counter((write.verb, write.resource) for write in self.writes(since))
