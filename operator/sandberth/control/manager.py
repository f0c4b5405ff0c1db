"""The operator: its parts, how a change in one stream reaches the others, and the order of its start and its end.

What reads runs in every replica, so a standby knows what the leader knows; what writes begins with leadership.
"""

import asyncio
import logging
from collections.abc import Callable
from random import Random

from prometheus_client import generate_latest

from sandberth.control.backoff import pause_seconds
from sandberth.control.cache import kopfrunner as shell
from sandberth.control.cache.access import BLIND_SECONDS
from sandberth.control.cache.cluster import State
from sandberth.control.cache.eventhandlers import CapacityTaken, Intake, is_set_free
from sandberth.control.cache.flags import FlagSource
from sandberth.control.cache.phases import Standing
from sandberth.control.cache.resync import Healing
from sandberth.control.cache.streams import NEW, SandboxSeen, lived_seconds
from sandberth.control.dashboard.snapshot import Queues
from sandberth.control.dashboard.view import Page
from sandberth.control.gauges import Gauges
from sandberth.control.leaderelection.candidate import Timing
from sandberth.control.leaderelection.election import Election
from sandberth.control.leaderelection.leadership import Leadership
from sandberth.control.nodes import metrics as nodemetrics
from sandberth.control.nodes.capacities import Capacities
from sandberth.control.nodes.statuswriter import ViewWriter
from sandberth.control.queue.workqueue import Lane
from sandberth.control.sandboxes.controller import Reconciler
from sandberth.control.sandboxes.events import tell_low_overcommit, tell_waits
from sandberth.control.sandboxes.requirements import Review
from sandberth.control.settings import Settings
from sandberth.control.telemetry.metrics import DELETED, Metrics
from sandberth.control.telemetry.requests import Api
from sandberth.control.telemetry.server import Server
from sandberth.kube.client import Client
from sandberth.kube.informer import Informer
from sandberth.kube.kubeconfig import ClusterAccess
from sandberth.kube.names import Phase, PlacedReason
from sandberth.kube.nodecapacity import NodeCapacity
from sandberth.kube.nodes import Node
from sandberth.kube.paths import pod_path
from sandberth.kube.pods import PodFacts

LOG = logging.getLogger(__name__)
_CAPACITY_WORKERS = 8
_SILENCE_LIMIT_SECONDS = 300.0
_MISSED_LIMIT = 3
_EVENTS_SECONDS = 1.0
_CLOCK_LOOK_SECONDS = 1.0
_KOPF_STEADY_SECONDS = 60.0
_LONGEST_KOPF_PAUSE_SECONDS = 2.0
_FINISH_SECONDS = 1.0
_RELEASE_SECONDS = 1.0


class Operator:
    """Everything that runs in one operator process.

    `client` must ask `leadership` before every write; the Lease itself is read and written through `lease_client`.
    """

    def __init__(
        self,
        settings: Settings,
        access: ClusterAccess,
        client: Client,
        *,
        leadership: Leadership,
        lease_client: Client,
        metrics: Metrics | None = None,
        on_kopf_started: Callable[[], None] = lambda: None,
    ) -> None:
        metrics = metrics or Metrics()
        self.settings = settings
        self.leadership = leadership
        self.state = State(settings, Api(client, metrics, settings.concurrency), metrics, rng=Random(settings.seed))
        self.reconciler = Reconciler(self.state, Review(self.state))
        self.capacities = Capacities(self.state)
        self._views = ViewWriter(self.state, self.capacities, lambda: self._standing.phases[NEW])
        self.flags = FlagSource(self.state, self._flags_changed)
        self.healing = Healing(self.state, self.flags)
        self.election: Election | None = None
        if leadership.is_elected:
            timing = Timing(settings.lease_duration_seconds)
            self.election = Election(lease_client, settings.namespace, leadership, timing, metrics)
        self._intake = Intake(self.state)
        streams = self.state.streams
        self.pods: Informer[PodFacts] = Informer(
            client, pod_path(), streams.pods, self._intake.decode_pod, idle_seconds=shell.IDLE_SECONDS
        )
        self._standing = Standing(self.state.now_s)
        streams.sandboxes.subscribe(self._standing.changed)
        metrics.registry.register(
            Gauges(
                self.state,
                self.reconciler,
                self.capacities,
                leadership,
                self.flags,
                self._standing,
                self.pods,
            )
        )
        self.server = Server(alive=self._what_is_dead, ready=self._what_is_missing, exposition=self.exposition)
        self.page: Page | None = None
        if settings.dashboard_port:
            self.page = Page(self.state, role=self._role, leader=self._leader, queues=self._queues)
        self._access = access
        self._on_kopf_started = on_kopf_started
        self._is_synced = False
        self._works = False
        self._work: list[asyncio.Task[None]] = []
        streams.nodes.subscribe(self._node_changed)
        streams.capacities.subscribe(self._capacity_changed)
        streams.pods.subscribe(self._pod_changed)
        streams.sandboxes.subscribe(self._sandbox_changed)

    async def run(self) -> None:
        """Serve until cancelled. Raises where a part ends that must not: the process is then to be started again."""
        await self.server.start(self.settings.metrics_host, self.settings.metrics_port)
        LOG.info("Probes and metrics on port %d.", self.server.port)
        try:
            if self.page is not None:
                await self.page.server.start(self.settings.dashboard_host, self.settings.dashboard_port)
                LOG.info("The page is on %s:%d.", self.settings.dashboard_host, self.page.server.port)
            async with asyncio.TaskGroup() as group:
                if self.page is not None:
                    group.create_task(self.page.remember(), name="page")
                await self.healing.read_all()
                group.create_task(self.pods.run(), name="pods")  # after the Sandboxes: see Intake.decode_pod
                await self.pods.synced()
                self._is_synced = True
                LOG.info(
                    "Ready: %d nodes, %d Sandboxes, %d Pods known.",
                    len(self.state.fleet.nodes),
                    len(self.state.streams.sandboxes),
                    len(self.state.streams.pods),
                )
                group.create_task(self.healing.run(), name="healing")
                group.create_task(self._run_kopf(), name="kopf")
                if self.election is not None:
                    group.create_task(self.election.run(), name="election")
                    await self.leadership.begun()
                    await self._catch_up()
                self._begin_work(group)
        finally:
            if self.page is not None:
                await self.page.server.stop()
            await self.server.stop()

    async def step_down(self) -> None:
        """Finish what is under way, let nothing be written from then on, and give the Lease up: two seconds at most."""
        self.reconciler.queue.close()
        self.capacities.queue.close()
        unfinished = [task for task in self._work if not task.done()]
        if unfinished:
            await asyncio.wait(unfinished, timeout=_FINISH_SECONDS)
        self.leadership.end()
        if self.election is None:
            return
        try:
            async with asyncio.timeout(_RELEASE_SECONDS):
                await self.election.release()
        except TimeoutError:
            LOG.warning("The Lease was not given up in time, so others wait until it expires.")

    async def _catch_up(self) -> None:
        """Return when everything stored before this process became the leader has been taken in.

        The leader before may have created and deleted what our streams have not brought yet.
        """
        began_s = self.state.now_s()
        await asyncio.gather(self.healing.patiently(self.pods.catch_up, "pods"), self.healing.read_all())
        self.state.metrics.takeover_seconds.set(self.state.now_s() - began_s)

    def _begin_work(self, group: asyncio.TaskGroup) -> None:
        self._works = True
        self.state.ledger.rebuild_optimistic_sums()
        self.state.streams.doubt_sandboxes()
        self._enqueue_everything()
        LOG.info("At work.")
        self._work = [
            group.create_task(self.reconciler.work(self.settings.concurrency), name="placing"),
            group.create_task(self.capacities.queue.run({"": Lane(_CAPACITY_WORKERS)}), name="nodecapacities"),
        ]
        group.create_task(self._views.run(), name="views")
        group.create_task(self._tell(), name="events")
        group.create_task(self._watch_the_clock(), name="clock")

    async def _run_kopf(self) -> None:
        """Keep kopf running: an error in a watch, or 410 as the answer to one, ends it, and only it."""
        ends = 0
        while True:
            began_s = self.state.now_s()
            try:
                await shell.run(
                    self.state.streams,
                    self.flags,
                    self._access,
                    self.settings,
                    started=self._on_kopf_started,
                    listed=self.healing.listed,
                )
                why = "it gave no reason"
            except Exception as error:  # noqa: BLE001 - what kopf raises is of no kind of its own
                why = f"{type(error).__name__}: {error}"
            ends = ends + 1 if self.state.now_s() - began_s < _KOPF_STEADY_SECONDS else 1
            pause = pause_seconds(ends, self.state.rng, first=0.3, longest=_LONGEST_KOPF_PAUSE_SECONDS)
            LOG.warning("kopf ended (%s); its streams begin again in %.1f s.", why, pause)
            self.state.metrics.shell_restarts.inc()
            await asyncio.sleep(pause)
            await self.healing.read_all()  # kopf would not follow what is not served when it begins

    # --- what a change in one stream has the operator look at ---

    def _node_changed(self, old: Node | None, new: Node | None) -> None:
        taken = self._intake.node(old, new)
        if new is None and old is not None:
            self._views.forget(old.metadata.uid)
            self._enqueue_pods_on(old.metadata.name)
        if taken is None:
            return
        facts = taken.node.facts
        self._views.node_changed(facts.uid)
        self._capacity_taken(taken.capacity)
        if taken.is_new:
            self._enqueue_capacity(facts.name)
        if taken.is_new or taken.readiness_changed:
            self._enqueue_pods_on(facts.name)
        self._wake_waiting()

    def _capacity_changed(self, old: NodeCapacity | None, new: NodeCapacity | None) -> None:
        capacity = new or old
        if capacity is None:
            return
        node = self.state.fleet.by_name(capacity.name)
        if node is not None and (new is None or new.owner_node_uid != node.facts.uid):
            self._enqueue_capacity(capacity.name)
        self._capacity_taken(self._intake.capacity(new))

    def _capacity_taken(self, taken: CapacityTaken | None) -> None:
        if taken is None:
            return
        if taken.settings_changed or taken.view_is_due:
            self._views.node_changed(taken.node.facts.uid)
        elif taken.has_new_report:
            self._views.load_changed(taken.node.facts.uid)
        if taken.settings_changed:
            tell_low_overcommit(self.state, taken.node)
            self._wake_waiting()

    def _flags_changed(self) -> None:
        for uid in self.state.fleet.nodes:
            self._views.load_changed(uid)
        self._wake_waiting()

    def _pod_changed(self, old: PodFacts | None, new: PodFacts | None) -> None:
        pod = new or old
        self._intake.pod(old, new)
        if pod is None or not self._works:
            return
        if node := self.state.fleet.by_name(pod.node_name):
            self._views.load_changed(node.facts.uid, pod_came_or_went=old is None or new is None)
        if is_set_free(old, pod) and old.owner_uid is not None:
            self.reconciler.queue.add(old.owner_uid)
        if pod.owner_uid is not None and pod.owner_uid != self.state.quiet and not self._only_goes(pod.owner_uid, new):
            self.reconciler.queue.add(pod.owner_uid)
        if new is None:
            self._name_is_free(pod)
        if (new is None or new.terminal) and (old is None or not old.terminal):
            self._wake_waiting()
            self.reconciler.placer.quota.room(pod.namespace)
        elif self._frees(old, new):
            self._wake_waiting()

    def _only_goes(self, owner_uid: str, pod: PodFacts | None) -> bool:
        """Return whether a Pod just follows its Sandbox out: there is nothing to do for it before it is gone."""
        if pod is None or not pod.deleting or owner_uid in self.state.streams.sandboxes:
            return False
        track = self.state.tracks.get(owner_uid)
        return track is None or track.attempt is None

    def _frees(self, old: PodFacts | None, new: PodFacts | None) -> bool:
        """Return whether a Pod that lives on leaves room: resized, bound elsewhere, or not starting any more."""
        if old is None or new is None:
            return False
        return (old.requests, old.node_name) != (new.requests, new.node_name) or (
            old.phase == "Pending" != new.phase and self.state.flags.best_of_k_too_many_starting
        )

    def _sandbox_changed(self, old: SandboxSeen | None, new: SandboxSeen | None) -> None:
        self._intake.sandbox(old, new)
        seen = new or old
        if seen is None or not self._works:
            return
        if old is None:
            self.state.track(seen.uid)  # its start is timed from here
        elif new is None and old.phase == Phase.RUNNING:
            lived = lived_seconds(old, self.state.wall_s())
            if lived is not None:
                self.state.metrics.lifetime_seconds.labels(DELETED).observe(lived)
        if seen.uid != self.state.quiet:
            self.reconciler.queue.add(seen.uid)

    def _name_is_free(self, pod: PodFacts) -> None:
        seen = self.state.streams.sandboxes.by_name(pod.namespace, pod.name)
        if seen is not None:
            self.reconciler.placer.cause_is_gone(seen.uid, PlacedReason.POD_NAME_TAKEN)

    def _enqueue_everything(self) -> None:
        for seen in self.state.streams.sandboxes:
            self.reconciler.queue.add(seen.uid)
        for uid in self.state.pods_of:  # also Pods whose Sandbox went while nobody watched
            self.reconciler.queue.add(uid)
        for node in self.state.fleet.nodes.values():
            self.capacities.queue.add(node.facts.name)

    def _enqueue_capacity(self, node_name: str) -> None:
        if self._works:
            self.capacities.queue.add(node_name)

    def _enqueue_pods_on(self, node_name: str) -> None:
        if not self._works:
            return
        for pod in self.state.streams.pods:
            if pod.owner_uid is not None and pod.node_name == node_name:
                self.reconciler.queue.add(pod.owner_uid)

    def _wake_waiting(self) -> None:
        """Have the waiting Sandboxes tried again, once for all the changes of a moment."""
        if self._works:
            self.reconciler.placer.waiting.wake_soon()

    async def _watch_the_clock(self) -> None:
        """Look at every Sandbox again when the wall clock was set: what is due by it waits by one that nobody sets."""
        state = self.state
        ahead = state.wall_s() - state.now_s()
        while True:
            await asyncio.sleep(_CLOCK_LOOK_SECONDS)
            step = state.wall_s() - state.now_s() - ahead
            if abs(step) > _CLOCK_LOOK_SECONDS:
                LOG.warning("The clock was set by %+.0f s.", step)
                ahead += step
                self._enqueue_everything()

    async def _tell(self) -> None:
        """Send the Events that are due, once a second; where the API server takes none, nothing else waits for it."""
        while True:
            try:
                tell_waits(self.state, self._standing)
                await self.state.events.post(self.state.api, self.state.metrics, self.state.now_s())
            except Exception:  # an Event is not worth the operator's end
                LOG.exception("The Events of this moment were not told.")
            await asyncio.sleep(_EVENTS_SECONDS)

    # --- the page ---

    def _role(self) -> str:
        if self._works and self.leadership.holds:
            return "leading"
        return "starting" if not self._is_synced or self.leadership.holds else "standby"

    def _leader(self) -> str:
        return "" if self.election is None else self.election.holder.rpartition("_")[0]  # the host's name, the Pod's

    def _queues(self) -> Queues:
        return Queues(queued=len(self.reconciler.queue), waiting=len(self.reconciler.placer.waiting))

    # --- probes and metrics ---

    def _what_is_missing(self) -> str | None:
        if not self._is_synced:
            return self.healing.obstacle or self.pods.obstacle or "the first lists are not complete"
        if self.election is not None and self.election.trouble is not None:
            return self.election.trouble
        if self.pods.is_unserved or (self.pods.seconds_blind() > BLIND_SECONDS and not self.pods.is_unanswered):
            return self.pods.obstacle
        return self.healing.unserved or self.healing.access.trouble()

    def _what_is_dead(self) -> str | None:
        silence = self.pods.seconds_since_activity()
        if self._is_synced and silence > _SILENCE_LIMIT_SECONDS:
            return f"the stream of {self.pods.path} has been silent for {silence:.0f} s"
        if self.healing.missed_in_a_row() >= _MISSED_LIMIT:
            return "a stream of kopf has missed changes several times in a row"
        return None

    def exposition(self) -> bytes:
        """Return all metrics as Prometheus reads them."""
        state = self.state
        if not self._works:
            state.ledger.rebuild_optimistic_sums()  # a standby sends no creates, and must show the same sums
        nodes = nodemetrics.exposition(state.fleet, state.now_s(), state.flags.parameters)
        return generate_latest(state.metrics.registry) + nodes.encode()
