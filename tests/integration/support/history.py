"""Records every version of a namespace's Sandboxes from a watch, so that tests can check short-lived statuses."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.harness import Object, wait_for
from tests.integration.support.node_group import condition
from tests.support.watching import watched

PROMPTLY_SECONDS = 20  # The timeout allows for a busy machine. An idle machine needs less than two seconds.


class History:
    """The versions that the Sandboxes of a namespace have had since the test began."""

    def __init__(self) -> None:
        self.versions: list[Object] = []

    def wait_for_reason(
        self, kind: str, reason: str, text: str = "", name: str = "box", seconds: float = PROMPTLY_SECONDS
    ) -> str:
        """Wait until a condition has had this reason, with this text in its message; return the message."""

        def messages() -> list[str]:
            return [
                found["message"]
                for found in (condition(status, kind) for status in self.statuses(name))
                if found.get("reason") == reason and text in found["message"]
            ]

        try:
            return wait_for(messages, seconds)[0]
        except AssertionError as error:
            found = [condition(status, kind) for status in self.statuses(name)]
            seen = [f"{each['reason']}: {each['message']}" for each in found if each]
            raise AssertionError(f"{name}: no {kind} {reason} {text!r} within {seconds} s, but {seen}") from error

    def statuses(self, name: str = "box") -> list[Object]:
        return [each.get("status") or {} for each in tuple(self.versions) if each["metadata"]["name"] == name]


@contextmanager
def history_of(cluster: LocalCluster, namespace: str, resource: str = names.SANDBOXES) -> Iterator[History]:
    """Record a namespace's Sandboxes or Pods. The watch starts at the current version, so it misses nothing."""
    group = "api/v1" if resource == "pods" else f"apis/{names.API_VERSION}"
    path = f"/{group}/namespaces/{namespace}/{resource}"
    get = [str(cluster.kubectl), "--kubeconfig", str(cluster.kubeconfig), "get", "--raw"]
    listed = json.loads(subprocess.check_output([*get, path], timeout=20))
    history = History()
    with watched(
        get, path, listed["metadata"]["resourceVersion"], lambda event: history.versions.append(event["object"])
    ):
        yield history
