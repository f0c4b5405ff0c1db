"""The built-in kubelets of a local cluster: nodes stay Ready, bound Pods run, and deleted Pods go.

Unlike kwok, they need no compiler. Keep them this small: failures, benchmarks and scale are kwok's job. The cluster
runs this module as a process, with a kubeconfig as its argument.
"""

import asyncio
import logging
import sys
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import msgspec

from sandberth.kube import eventloop
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError, Unreachable
from sandberth.kube.api.informer import Informer
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.kube.api.paths import STRATEGIC_MERGE_PATCH, lease_path, node_path, pod_path
from sandberth.kube.api.store import Store, mapping_key
from sandberth.lab.cluster.controlplane import POD_RANGE
from sandberth.lab.cluster.nodes import is_ready
from sandberth.lab.cluster.ports import LOOPBACK

Object = dict[str, Any]

LOG = logging.getLogger(__name__)
_WORKERS = 16
_RESYNC_SECONDS = 10
_LEASE_SECONDS = 40
_ADDRESSES = ip_network(POD_RANGE)


class BuiltinKubelets:
    def __init__(self, client: Client) -> None:
        self._client = client
        self._nodes: Store[Object] = Store(mapping_key)

    async def run(self) -> None:
        await asyncio.gather(
            self._follow(node_path(), self._nodes, self._sync_node),
            self._follow(pod_path(), Store(mapping_key), self._sync_pod),
        )

    async def _follow(self, path: str, store: Store[Object], sync: Callable[[Object], Awaitable[None]]) -> None:
        """Sync each object when it changes, and all at intervals, which renews the Leases and repeats failed writes."""
        due: asyncio.Queue[str] = asyncio.Queue()
        store.subscribe(lambda _, new: due.put_nowait(new["metadata"]["uid"]) if new else None)

        async def work() -> None:
            while True:
                try:
                    if found := store.get(await due.get()):
                        await sync(found)
                except (ApiError, Unreachable) as error:
                    LOG.warning("A write failed, and is repeated if it is still needed: %s", error)
                due.task_done()

        async def resync() -> None:
            while True:
                await asyncio.gather(due.join(), asyncio.sleep(_RESYNC_SECONDS))
                for each in store:
                    due.put_nowait(each["metadata"]["uid"])

        informer = Informer(self._client, path, store, msgspec.json.decode)
        await asyncio.gather(informer.run(), resync(), *(work() for _ in range(_WORKERS)))

    async def _sync_node(self, node: Object) -> None:
        name = node["metadata"]["name"]
        now = _now()
        owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": node["metadata"]["uid"]}
        lease = {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": name, "ownerReferences": [owner]},
            "spec": {"holderIdentity": name, "leaseDurationSeconds": _LEASE_SECONDS, "renewTime": now},
        }
        manager = {"fieldManager": "kubelets", "force": "true"}
        await self._client.patch(lease_path("kube-node-lease", name), lease, "application/apply-patch+yaml", manager)
        if not is_ready(node):
            ready = _true("Ready", now) | {"reason": "KubeletReady", "lastHeartbeatTime": now}
            await self._client.patch(f"{node_path(name)}/status", {"status": {"conditions": [ready]}})

    async def _sync_pod(self, pod: Object) -> None:
        metadata = pod["metadata"]
        path = pod_path(metadata["namespace"], metadata["name"])
        if self._nodes.by_name("", pod["spec"].get("nodeName", "")) is None:
            return
        if "deletionTimestamp" in metadata:
            if metadata["deletionGracePeriodSeconds"]:
                await self._client.delete(path, uid=metadata["uid"], grace_seconds=0)
        elif pod["status"]["phase"] in {"Pending", "Running"} and not is_ready(pod):
            patch = {"metadata": {"resourceVersion": metadata["resourceVersion"]}, "status": _running(pod)}
            await self._client.patch(f"{path}/status", patch, STRATEGIC_MERGE_PATCH)


def _running(pod: Object) -> Object:
    spec = pod["spec"]
    status = pod["status"]
    now = _now()
    began = status.get("startTime", now)

    def container(each: Object, *, runs: bool) -> Object:
        ended = {"exitCode": 0, "reason": "Completed", "startedAt": began, "finishedAt": began}
        state = {"running": {"startedAt": began}} if runs else {"terminated": ended}
        return {"name": each["name"], "image": each["image"], "ready": True, "started": runs, "state": state}

    # No two Pods have the same resourceVersion, so their addresses differ without anybody keeping a list.
    address = _ADDRESSES[int(pod["metadata"]["resourceVersion"]) % _ADDRESSES.num_addresses]
    return {
        "phase": "Running",
        "startTime": began,
        "hostIP": LOOPBACK,
        "podIP": status.get("podIP", str(address)),
        "conditions": [_true(kind, now) for kind in ("PodScheduled", "Initialized", "ContainersReady", "Ready")],
        "initContainerStatuses": [
            container(each, runs=each.get("restartPolicy") == "Always") for each in spec.get("initContainers", ())
        ],
        "containerStatuses": [container(each, runs=True) for each in spec["containers"]],
    }


def _true(kind: str, now: str) -> Object:
    return {"type": kind, "status": "True", "lastTransitionTime": now}


def _now() -> str:
    return datetime.now(UTC).isoformat(timespec="microseconds")


async def _main(kubeconfig: Path) -> None:
    async with Client(cluster_access(kubeconfig)) as client:
        await BuiltinKubelets(client).run()


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(message)s")
    eventloop.run(_main(Path(sys.argv[1])))
