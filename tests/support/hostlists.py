"""The leader's lists of hosts on a cache without a cluster, with replicas that a test plays."""

from itertools import count
from types import SimpleNamespace

from sandberth.control.cache.cluster import State
from sandberth.control.cache.eventhandlers import EventHandlers
from sandberth.control.network.hostlists import HostLists
from sandberth.control.settings import Settings
from sandberth.control.telemetry.metrics import Metrics
from sandberth.kube import names
from sandberth.kube.gatewayfeed import (
    Entry,
    Report,
)
from sandberth.kube.names import Network, Phase
from sandberth.kube.resources.network import NamespaceFacts
from sandberth.kube.resources.sandbox import GatewayStatus
from tests.unit.pods import a_running_pod

SERVICE = "10.96.0.53"
BOX = "10.0.0.1"
FIRST = "10.1.0.1"
SECOND = "10.1.0.2"
THIRD = "10.1.0.3"


class World:
    """A cache with a namespace that allows hosts, and two ready replicas, which are named by their addresses."""

    def __init__(self, replicas=(FIRST, SECOND)):
        self.now_s = 0.0
        self.requeued = []
        self.links = {}
        self._versions = count(1)
        settings = Settings(trust_network_policies=True)
        self.state = State(settings, SimpleNamespace(client=None), Metrics(), now_s=lambda: self.now_s)
        EventHandlers(self.state).connect()
        self.networks = self.state.networks
        self.networks.why_unreadable = lambda: ""
        self.state.stores.pods.subscribe(self.networks.gateway.apply_pod)
        self.networks.gateway.record_lookup(SERVICE)
        self.allow_internet(allowed=True)
        for address in replicas:
            self.replica(address)

    def lead(self, *connected):
        self.lists = HostLists(self.state, self.requeued.append)
        for address in connected:
            self.connect(address)
        return self

    def allow_internet(self, *, allowed):
        self.networks.namespaces.observe(
            NamespaceFacts("ns", "team", next(self._versions), Network.OPEN, allowed, False)
        )

    def _store_pod(self, uid, **fields):
        pod = a_running_pod(uid=uid, name=uid, resource_version=next(self._versions), **fields)
        self.state.stores.pods.observe(pod)

    def replica(self, address, **changes):
        fields = {"namespace": names.NAMESPACE, "owner_uid": None, "attempt_id": None, "has_gateway_label": True}
        self._store_pod(address, addresses=(address,), **(fields | changes))

    def pod(self, uid="box", address=BOX, **changes):
        fields = {"owner_uid": uid, "attempt_id": f"{uid}.1", "network": Network.HOSTS, "nameservers": (SERVICE,)}
        self._store_pod(f"pod-{uid}", namespace="team", addresses=(address,), **(fields | changes))

    def remove_pod(self, uid):
        pods = self.state.stores.pods
        pods.observe(pods.get(uid), deleted=True)

    def sandbox(self, hosts=("a.test",), request=None, uid="box", status=None, network="Hosts", *, question=None):
        metadata = {"uid": uid, "name": uid, "namespace": "team", "resourceVersion": str(next(self._versions))}
        metadata["annotations"] = {names.GATEWAY_REQUEST_ANNOTATION: request} if request else {}
        if question:
            metadata["annotations"][names.GATEWAY_QUESTION_ANNOTATION] = question
        spec = {"image": "busybox", "resources": {"cpu": 1, "memory": "1Gi"}, "network": network}
        if hosts is not None:
            spec["allowedHosts"] = list(hosts)
        self.state.stores.observe_sandbox({"metadata": metadata, "spec": spec, "status": status or {}})

    def start(self, uid="box", address=BOX, **fields):
        self.sandbox(uid=uid, **fields)
        self.pod(uid, address)

    def connect(self, address, **report):
        self.links[address] = self.lists.connect(address)
        self.lists.take_report(self.links[address], Report(**report))

    def exchange(self, address, **report):
        """Send a replica its update, let it answer, and return the entries."""
        update = self.lists.next_update(self.links[address])
        self.lists.take_report(self.links[address], Report(**report))
        return update.entries

    def exchange_all(self):
        self.exchange(SECOND)
        return self.exchange(FIRST)

    def peers(self, address=FIRST):
        return self.lists.next_update(self.links[address]).peers

    def stop_in_order(self, address):
        self.replica(address, deleting=True)
        self.exchange(address, busy=[])
        self.lists.disconnect(self.links[address])
        self.remove_pod(address)

    def wait(self, seconds):
        self.now_s += seconds
        self.lists.review_replicas()

    def status(self, uid="box", phase=Phase.RUNNING):
        return self.lists.status_of(self.state.stores.sandboxes.get(uid).parse(), phase) or GatewayStatus()


def entry(*hosts, uid="box"):
    return Entry(uid, frozenset(hosts), f"team/{uid}")


def led_world():
    """The Sandbox `box` runs, and both replicas have confirmed its list."""
    world = World().lead(FIRST, SECOND)
    world.start()
    world.exchange_all()
    world.requeued.clear()
    return world
