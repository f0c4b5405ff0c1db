"""Reads from the API server before irreversible steps, because the cache may be stale.

The results are applied to the cache, so the next reconcile sees them.
"""

from sandberth.control.cache.cachedsandbox import CachedSandbox, cached_sandbox
from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.kube.api.paths import node_path, pod_path, sandbox_path
from sandberth.kube.podbuilding.template import lost_fields
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.kube.resources.pods import PodFacts


class Reader:
    """Reads from the API server when a stale cache could do harm. All methods raise ApiError and Unreachable."""

    def __init__(self, state: State) -> None:
        self._state = state

    def is_unchanged(self, work: Work) -> bool:
        """Return whether the cache still has the version of the Sandbox with which the reconcile began."""
        return self._state.stores.sandboxes.get(work.uid) is work.seen

    async def confirm_current(self, work: Work) -> bool:
        """Return whether the cached Sandbox is up to date. Reread it once if it predates this replica's leadership."""
        if work.uid not in self._state.stores.unverified:
            return True
        await self.reread(work)
        self._state.stores.unverified.discard(work.uid)
        newest = self._state.stores.sandboxes.get(work.uid)
        return newest is not None and newest.resource_version == work.seen.resource_version

    async def reread(self, work: Work) -> None:
        """Read a Sandbox and update the cache."""
        current = await self._state.api.get(sandbox_path(work.seen.namespace, work.seen.name))
        if current is None or current["metadata"]["uid"] != work.uid:
            self._state.stores.sandboxes.observe(work.seen, deleted=True, in_stream=False)
        else:
            self._state.stores.observe_sandbox(current)

    async def read_labels_and_annotations(self, seen: CachedSandbox) -> dict[str, dict[str, str]]:
        """Return the metadata that a status write needs, and that the cache drops once a Sandbox has finished."""
        current = await self._state.api.get(sandbox_path(seen.namespace, seen.name))
        metadata = {} if current is None else current["metadata"]
        return {key: metadata[key] for key in ("labels", "annotations") if key in metadata}

    async def confirm_network_known(self, work: Work) -> bool:
        """Cache all that decides the network of a Sandbox's next Pod. Return False if that changed the Sandbox.

        For about a second after a CRD upgrade, an open watch still drops the fields that the old CRD did not know.
        """
        state = self._state
        namespace = work.seen.namespace
        if lost_fields(work.sandbox):
            current = await state.api.get(sandbox_path(namespace, work.seen.name))
            if current is not None:
                complete = cached_sandbox(current)
                if complete.content != work.seen.content:
                    state.stores.sandboxes.revise(complete)
            if not self.is_unchanged(work):
                return False
        # A namespace that is not cached yet may demand a stricter network than the Sandbox asks for.
        is_cached = state.networks.namespaces.by_name("", namespace) is not None  # A Namespace has no namespace.
        if not is_cached and not state.networks.why_unreadable():
            await state.read_namespace(namespace)
        return True

    async def confirm_sandbox_gone(self, uid: str, pod: PodFacts) -> bool:
        """Return whether a Pod's Sandbox, which the cache has never shown, really does not exist."""
        name = pod.name if pod.claimed is None else pod.claimed.sandbox_name
        current = await self._state.api.get(sandbox_path(pod.namespace, name))
        if current is None or current["metadata"]["uid"] != uid:
            return True
        self._state.stores.observe_sandbox(current)
        return False

    async def confirm_pod_gone(self, work: Work) -> bool:
        """Return whether a Pod that is missing from the cache really does not exist."""
        status = work.status
        name = status.pod_name
        if status.is_suspended and status.placement is not None:
            name = status.placement.suspended_pod
        found = await self._state.api.get(pod_path(work.sandbox.namespace, name or work.sandbox.name))
        pod = None if found is None else convert_pod(found)
        if pod is None or pod.owner_uid != work.uid:
            return True
        self._state.stores.pods.observe(pod, in_stream=False)
        return self._state.pod_of(work.uid) is None

    async def read_claimed_pod(self, work: Work) -> PodFacts | None:
        """Return the warm Pod that a Sandbox's status names, or None if it is gone."""
        pods = self._state.stores.pods
        name = work.status.pod_name or work.sandbox.name
        found = await self._state.api.get(pod_path(work.sandbox.namespace, name))
        if found is not None:
            pods.observe(convert_pod(found), in_stream=False)
        else:
            cached = pods.get(work.seen.claimed_pod_uid)
            if cached is not None and cached.namespace == work.sandbox.namespace:
                pods.observe(cached, deleted=True, in_stream=False)
        return pods.get(work.seen.claimed_pod_uid)

    async def reread_pod(self, uid: str, pod: PodFacts) -> PodFacts | None:
        """Read the cached `pod` again from the API server, and return the Sandbox's current Pod.

        The cache may be stale: that Pod may be gone, and a retry may have created another.
        """
        found = await self._state.api.get(pod_path(pod.namespace, pod.name))
        if found is None:
            self._state.stores.pods.observe(pod, deleted=True, in_stream=False)
        else:
            self._state.stores.pods.observe(convert_pod(found), in_stream=False)
        return self._state.pod_of(uid)

    async def confirm_pod_current(self, uid: str, pod: PodFacts) -> bool:
        """Return whether the cache has the newest version of a Sandbox's Pod."""
        cached = self._state.stores.pods.get(pod.uid)
        newest = await self.reread_pod(uid, pod)
        return newest is not None and newest is cached  # A newer version would have replaced the cached object.

    async def confirm_node_gone(self, pod: PodFacts) -> bool:
        """Return whether a Pod's Node is deleted or replaced. Reads a Node that the cache does not have."""
        node = self._state.fleet.by_name(pod.node_name)
        if node is not None and _is_same_node(pod, node.facts.uid):
            return False
        current = await self._state.api.get(node_path(pod.node_name))
        if current is None:
            return True
        self._state.stores.observe_node(current)
        return not _is_same_node(pod, current["metadata"]["uid"])


def _is_same_node(pod: PodFacts, node_uid: str) -> bool:
    """Return False if the Pod was placed on an earlier Node of the same name. Not every Pod records its Node's UID."""
    return not pod.node_uid or pod.node_uid == node_uid
