"""Helpers for the Sandboxes of one namespace, and checks that compare NodeCapacity views with the actual Pods."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.kube import names
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.kube.resources.pods import PodFacts
from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import Object, Objects, wait_for
from tests.integration.support.node_group import condition
from tests.support.recovery import recreating

KWOK_PREFIX = "kwok.sandberth.test/"  # cluster/stages.yaml defines how kwok reacts to annotations with this prefix.


def simulate(**acts: str) -> dict[str, str]:
    """Return annotations that tell kwok how to simulate a Pod, such as exit="1" or pending="true"."""
    return {KWOK_PREFIX + act.replace("_", "-"): value for act, value in acts.items()}


class Sandboxes:
    """Creates, changes and inspects the Sandboxes of one namespace by name."""

    def __init__(self, objects: Objects, namespace: str) -> None:
        self.objects = objects
        self.namespace = namespace

    # --- what a user does ---

    def apply(
        self,
        name: str = "box",
        spec: Object | None = None,
        *,
        annotations: Mapping[str, str] | None = None,
        **fields: Any,
    ) -> str:
        """Create a Sandbox, by default an image of 100m and 64Mi; `fields` add to the spec. Return its UID."""
        metadata = {"name": name, "namespace": self.namespace, "annotations": dict(annotations or {})}
        metadata |= fields.pop("metadata", {})
        spec = recreating(an_image_spec("100m", "64Mi") if spec is None else spec) | fields
        body = {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "metadata": metadata, "spec": spec}
        uid: str = self.objects.create(body)["metadata"]["uid"]
        return uid

    def patch(self, name: str = "box", **body: Any) -> None:
        self.objects.patch(names.SANDBOX_KIND, name, body, self.namespace)

    def delete(self, name: str = "box", **options: Any) -> None:
        self.objects.delete(names.SANDBOX_KIND, name, self.namespace, **options)

    def delay_termination(self, name: str = "box") -> None:
        """Make a Pod take an hour to terminate, so that a test can read the Sandbox's status in the meantime."""
        metadata = {"annotations": simulate(terminate_after="1h")}
        self.objects.patch("Pod", name, {"metadata": metadata}, self.namespace)

    def delete_pod(self, name: str = "box", **options: Any) -> None:
        self.objects.delete("Pod", name, self.namespace, **options)

    # --- what a user sees ---

    def sandbox(self, name: str = "box") -> Object | None:
        return self.objects.get(names.SANDBOX_KIND, name, self.namespace)

    def pod(self, name: str = "box") -> Object | None:
        return self.objects.get("Pod", name, self.namespace)

    def status(self, name: str = "box") -> Object:
        result: Object = (self.sandbox(name) or {}).get("status") or {}
        return result

    def reason(self, kind: str, name: str = "box") -> str | None:
        reason: str | None = condition(self.status(name), kind).get("reason")
        return reason

    def message(self, kind: str, name: str = "box") -> str:
        return str(condition(self.status(name), kind).get("message", ""))

    def has_phase(self, phase: str, name: str = "box", seconds: float = 20) -> Object:
        """Wait until a Sandbox is in a phase; return its status."""
        wait_for(
            lambda: self.status(name).get("phase") == phase,
            seconds,
            lambda: f"{name} is {phase}, not {self.status(name)}",
        )
        return self.status(name)

    def has_reason(self, kind: str, reason: str, name: str = "box", seconds: float = 20) -> Object:
        """Wait until a condition has a reason; return the condition."""
        wait_for(
            lambda: self.reason(kind, name) == reason,
            seconds,
            lambda: f"{name}: {kind} is {reason}, not {self.status(name)}",
        )
        return condition(self.status(name), kind)

    def is_gone(self, name: str = "box", seconds: float = 20) -> None:
        wait_for(lambda: self.sandbox(name) is None and self.pod(name) is None, seconds, f"{name} and its Pod are gone")

    def has_new_pod(self, old_uid: str, name: str = "box", seconds: float = 20) -> Object:
        """Wait until a new Pod has replaced the one with this UID, and return the new Pod."""

        def other() -> list[Object]:
            pod = self.pod(name)
            return [pod] if pod is not None and pod["metadata"]["uid"] != old_uid else []

        return wait_for(other, seconds, f"{name} has a new Pod")[0]

    def phases(self) -> Counter[str]:
        sandboxes = self.objects.list(names.SANDBOX_KIND, self.namespace)
        return Counter((sandbox.get("status") or {}).get("phase", "") for sandbox in sandboxes)

    def all_run(self, count: int, seconds: float = 30) -> None:
        wait_for(
            lambda: self.phases() == {"Running": count}, seconds, lambda: f"all {count} run, not {dict(self.phases())}"
        )

    def one_pod_each(self) -> bool:
        """Return whether each Sandbox has exactly one Pod, on the node in its status, and no other Pod exists."""
        sandboxes = self.objects.list(names.SANDBOX_KIND, self.namespace)
        pods = {pod["metadata"]["name"]: pod for pod in self.objects.list("Pod", self.namespace)}
        claims = {
            (box["metadata"]["name"], box["metadata"]["uid"], (box.get("status") or {}).get("nodeName"))
            for box in sandboxes
        }
        facts = {
            (name, pod["metadata"]["ownerReferences"][0]["uid"], pod["spec"]["nodeName"]) for name, pod in pods.items()
        }
        return claims == facts and len(pods) == len(sandboxes)


def attempt_of(pod: Object) -> int:
    return int(pod["metadata"]["labels"][names.ATTEMPT_LABEL].rpartition(".")[2])


def ready_pod(sandboxes: Sandboxes, name: str = "box") -> Object:
    """Wait until a Sandbox runs; return its Pod."""
    sandboxes.has_phase("Running", name)
    pod = sandboxes.pod(name)
    assert pod is not None
    return pod


def view_differences(pods: Iterable[Object], nodes: Iterable[Object], capacities: Iterable[Object]) -> list[str]:
    """Return the nodes whose NodeCapacity view is not the sum over the Pods, one line each."""
    by_node: dict[str, list[PodFacts]] = {}
    for body in pods:
        pod = convert_pod(body)
        if not pod.terminal:
            by_node.setdefault(pod.node_name, []).append(pod)
    differences = []
    known = {node["metadata"]["name"] for node in nodes}
    for capacity in capacities:
        name = capacity["metadata"]["name"]
        view = (capacity.get("status") or {}).get("view") or {}
        if name not in known:
            continue  # The Node is deleted, but its NodeCapacity is not garbage-collected yet.
        held = by_node.get(name, [])
        own = [pod for pod in held if pod.attempt_id is not None and pod.warm is None]
        sizes = [pod.nominal if pod.attempt_id is not None else pod.requests.size for pod in held]
        expected = (sum(s.cpu_millicores for s in sizes), sum(s.memory_bytes for s in sizes), len(own))
        accounted = view.get("accounted", {"cpu": "-1", "memory": "-1"})
        seen = (cpu_millicores(accounted["cpu"]), whole_bytes(accounted["memory"]), view.get("sandboxes"))
        if seen != expected:
            differences.append(f"{name}: the view says {seen}, its Pods {expected}")
    return differences


def views_differ(objects: Objects) -> list[str]:
    """Return the nodes whose NodeCapacity view is not the sum over the Pods that the API server has now."""
    return view_differences(objects.list("Pod"), objects.list("Node"), objects.list(names.NODECAPACITY_KIND))


def wait_until_views_match_pods(objects: Objects, meanwhile: Callable[[], object] = lambda: None) -> None:
    """Wait until each NodeCapacity view equals the sum over the node's Pods."""
    differences: list[str] = []

    def agree() -> bool:
        meanwhile()
        differences[:] = views_differ(objects)
        return not differences

    try:
        wait_for(agree, 60)
    except AssertionError as error:
        raise AssertionError(f"after a minute still: {differences}") from error
