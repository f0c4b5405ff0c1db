"""Deletes or orphans the Pods of a deleted pool on the virtual cluster, as kube-controller-manager does."""

import asyncio

MAX_DELAY_SECONDS = 0.05


class GarbageCollector:
    """It acts on each Pod after a short delay, and only if that still has the same owner, as since Kubernetes 1.34."""

    def __init__(self, api, rng):
        self._api = api
        self._rng = rng
        self._deleted_uids = set()
        api.pod_watchers.append(self._collect_late_pod)

    def delete(self, path, cascade):
        """Except in the background, the owner stays until its Pods have been dealt with."""
        owner = self._api.objects[path]
        uid = owner["metadata"]["uid"]
        self._deleted_uids.add(uid)
        if cascade == "background":
            self._api.remove(path)
        else:
            owner["metadata"]["deletionTimestamp"] = owner["metadata"]["creationTimestamp"]
            self._api.store(path, owner)
            asyncio.get_running_loop().call_later(MAX_DELAY_SECONDS, self._remove, path, uid)
        for pod in self._api.pods.values():
            if pod.controller_uid == uid:
                self._soon(self._orphan if cascade == "orphan" else self._terminate, pod)

    def _collect_late_pod(self, pod):
        if pod.controller_uid in self._deleted_uids and not pod.deleting:
            self._soon(self._terminate, pod)

    def _soon(self, action, pod):
        asyncio.get_running_loop().call_later(self._rng.uniform(0, MAX_DELAY_SECONDS), self._act, action, pod)

    def _act(self, action, seen):
        for path, pod in self._api.pods.items():
            if pod.uid == seen.uid and pod.controller_uid == seen.controller_uid:
                return action(path)
        return None

    def _terminate(self, path):
        self._api.terminate(path, self._api.grace_seconds)

    def _orphan(self, path):
        del self._api.objects[path]["metadata"]["ownerReferences"]
        self._api.store(path, self._api.objects[path])

    def _remove(self, path, uid):
        if self._api.objects.get(path, {}).get("metadata", {}).get("uid") == uid:
            self._api.remove(path)
