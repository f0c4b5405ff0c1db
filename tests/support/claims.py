"""Runs the Sandbox reconciler beside a pool whose Pod it can claim."""

import copy

from sandberth.control.scheduling.requirements import requirements_of
from sandberth.control.scheduling.warmstart import template_shape
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pod_path
from sandberth.kube.names import RunAs
from sandberth.kube.podbuilding.warmpod import build_warm_pod, slot_name
from sandberth.kube.resources.sandboxpool import SandboxPool
from tests.support.builders import a_fleet, a_node
from tests.unit.fake_api import LOST_RESPONSE, Harness

SPEC = {"image": "busybox", "command": ["sleep", "60"], "resources": {"cpu": "1", "memory": "1Gi"}}


def merged(old, patch):
    """Return the result of a JSON merge patch."""
    if not isinstance(patch, dict):
        return patch
    changed = old | {key: merged(old.get(key, {}), value) for key, value in patch.items()}
    return {key: value for key, value in changed.items() if value is not None}


class PoolHarness(Harness):
    """Has a pool with one ready Pod, named `warm`, and answers the requests that a claim needs."""

    def __init__(self, start="AtOnce"):
        node = a_node(labels={"kubernetes.io/arch": "amd64"})
        super().__init__(a_fleet(node))
        self.api.patch_pod = self.patch_pod
        self.api.dry_run_pod = self.dry_run_pod
        self.api.delete_warm_pod = self.delete_warm_pod
        self.patch_error = None
        self.state.stores.sandboxes.subscribe(self.state.warm.apply_sandbox)
        metadata = {"name": "pool", "namespace": "team", "uid": "uid-pool", "resourceVersion": "1", "generation": 1}
        spec = {"ready": 1, "start": start, "template": {"spec": SPEC}}
        pool = SandboxPool.from_object({"metadata": metadata, "spec": spec})
        self.state.warm.apply_pool(None, pool)
        self.cached = self.state.warm.pools["team"]["pool"]
        self.warm = slot_name(pool, 1)
        pod = build_warm_pod(
            pool,
            1,
            requirements_of(pool.sandbox.spec),
            digest=template_shape(self.state, self.cached).digest,
            node=node,
            overcommit_percent=400,
            run_as=RunAs.ROOT,
        )
        pod["metadata"]["uid"] = "uid-warm"
        self.api.objects[pod_path("team", self.warm)] = pod | {"status": {}}
        self.set_pod_status(self.warm, phase="Running", conditions=[{"type": "Ready", "status": "True"}])

    async def patch_pod(self, pod, patch):
        self.api.calls.append(("patch", patch))
        if self.patch_error is not None:
            raise self.patch_error
        stored = self.api.objects.get(pod_path("team", pod.name))
        if stored is None:
            raise ApiError(404, "NotFound", "it is gone")
        if patch["metadata"].get("resourceVersion") not in {None, stored["metadata"]["resourceVersion"]}:
            raise ApiError(409, "Conflict", "it has changed")
        stored |= merged(stored, patch)
        stored["metadata"]["resourceVersion"] = self.api.next_version()
        return copy.deepcopy(stored)

    async def dry_run_pod(self, body):
        is_warm = body["metadata"]["ownerReferences"][0]["kind"] == "SandboxPool"
        return copy.deepcopy(self.pod(self.warm) if is_warm else body)

    async def delete_warm_pod(self, pod):
        return await self.api.delete_pod(pod.namespace, pod.name, pod.uid, pod.resource_version)

    async def begin_claim(self, **spec):
        """Apply a Sandbox and reconcile it once, so that its status names the warm Pod. Return its UID."""
        uid = self.apply(**SPEC | spec)
        await self.step(uid)
        assert (self.api.verbs(), self.status()["podName"]) == (["status"], self.warm)
        self.api.calls.clear()
        return uid

    def lose_next_status_write(self):
        put = self.api.put_sandbox_status

        async def fail_once(_metadata, _status):
            self.api.put_sandbox_status = put
            raise LOST_RESPONSE

        self.api.put_sandbox_status = fail_once

    def claim_as_another_leader(self, name):
        """Give the stored warm Pod to the Sandbox with this name, without a watch event."""
        metadata = self.pod(self.warm)["metadata"]
        metadata["ownerReferences"][0] |= {"kind": names.SANDBOX_KIND, "name": name, "uid": f"uid-{name}"}
        metadata["annotations"][names.CLAIMED_ANNOTATION] = metadata["uid"]
        metadata["resourceVersion"] = self.api.next_version()

    def placed(self):
        return next(each for each in self.status()["conditions"] if each["type"] == "Placed")

    def warm_pod_owner(self):
        return self.pod(self.warm)["metadata"]["ownerReferences"][0]["uid"]
