"""The sandbox lifecycle: request, placement, create, optional exit, delete, and observed removal.

The node registers a create at 0.9 of its latency and responds at 1.0, so a report can overtake the response. A delete
takes effect at 0.9 of its latency. With a Pod watch, the operator sees changes after a delay. Without one, it relies on
delete responses, and reads a Pod if a report omits it. With images, an admitted Pod holds its capacity but starts
only when its node has the image.
"""

from collections import Counter, deque
from collections.abc import Callable, Container
from dataclasses import replace

from sandberth.core.accounting.ledger import PodAllocation
from sandberth.core.nodes.images import Presence
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.preemption import Demand
from sandberth.core.resources import Requests, Resources
from sandberth.lab.sim.distributions import MICROSECONDS, Distribution
from sandberth.lab.sim.node import GIB, SimulatedAttempt, TrueNode
from sandberth.lab.sim.pool import SimulatedPool, WarmPod
from sandberth.lab.sim.replica import Replica
from sandberth.lab.sim.workload import SandboxRequest, requests
from sandberth.lab.sim.world import World

RETRY_US = 100_000
NOWHERE: frozenset[str] = frozenset()
# The Sandbox to place, the number of its next attempt, and the nodes that placement must skip.
PendingRequest = tuple[SandboxRequest, int, frozenset[str]]


class Lifecycle:
    """Simulates the placement, start and removal of every sandbox in one run."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._clock = world.clock
        self._tally = world.tally
        self._settings = world.settings
        self._end_us = round(world.settings.duration * MICROSECONDS)
        self._measured_from_us = round((world.settings.measure_after or 0) * MICROSECONDS)
        self._watch: Distribution | None = world.settings.exit_watch_delay
        self._watch_delays = world.stream("watch delays")
        self._share_delays = world.stream("share delays")
        self._requests = requests(world.settings, world.run)
        self._requirements_by_size: dict[int, Requirements] = {}
        self._waiting: deque[PendingRequest] = deque()
        # With an autoscaler Sandboxes wait for a minute, and retrying them often would take most of a run's time.
        self._retry_us = MICROSECONDS if world.settings.autoscaler else RETRY_US
        self._claim_latencies = world.stream("claim latencies")
        self.pool = None if world.settings.pool is None else SimulatedPool(world, world.settings.pool)

    def start(self) -> None:
        """Fill the warm pool, and schedule the arrival of the first simulated Sandbox."""
        if self.pool is not None:
            self.pool.start()
        self._next_request()

    @property
    def waiting_cpu(self) -> int:
        """The CPU of the Sandboxes that wait for a node, in millicores."""
        return sum(request.cpu_millicores for request, _, _ in self._waiting)

    # --- placing ---

    def _next_request(self) -> None:
        if (request := next(self._requests, None)) is not None:
            self._clock.at(request.at_us, self._request_arrived, request)

    def _request_arrived(self, request: SandboxRequest) -> None:
        self._next_request()
        self._tally.asked += 1
        if request.image is not None and request.at_us >= self._measured_from_us:
            self._tally.measured += 1
        if self.pool is not None and (warm := self.pool.claim(self._requirements(request.cpu_millicores))) is not None:
            self._claim(request, warm)
        else:
            self._place((request, 1, NOWHERE))

    def _claim(self, request: SandboxRequest, warm: WarmPod) -> None:
        attempt_id = f"{request.number}.1"
        node = warm.node
        attempt = SimulatedAttempt(attempt_id, 1, request, 0, node, node.uid, replace(warm.pod, attempt_id=attempt_id))
        node.assigned[attempt_id] = attempt
        self._tally.starting += 1
        attempt.answer_us = self._clock.now_us + self._settings.claim_latency.draw(self._claim_latencies)
        self._clock.at(attempt.answer_us, self._claim_answered, attempt)

    def _claim_answered(self, attempt: SimulatedAttempt) -> None:
        attempt.answered = True
        self._world.replicas[attempt.owner].fleet.pod_claimed(attempt.pod)
        attempt.node.remove_warm(attempt.pod.pod_uid)
        self._registered(attempt)
        if attempt.orphaned:
            self._end_seen(attempt)
        self._world.compare(attempt.node)

    def _place(self, pending: PendingRequest) -> None:
        if not self._try(pending):
            self._wait(pending)

    def _wait(self, pending: PendingRequest) -> None:
        self._tally.refused += 1
        if not self._waiting:
            self._clock.after(self._retry_us, self._try_waiting)
        self._waiting.append(pending)
        self._tally.waiting += 1

    def _try_waiting(self, _now: None) -> None:
        """Retry waiting sandboxes, oldest first. Skip those at least as large as one that did not fit."""
        smallest_refused: int | None = None
        for _ in range(len(self._waiting)):
            request, number, _excluded = self._waiting.popleft()
            size = request.cpu_millicores
            is_too_large = smallest_refused is not None and size >= smallest_refused
            if not is_too_large and self._try((request, number, NOWHERE)):
                self._tally.waiting -= 1
                continue
            smallest_refused = size if smallest_refused is None else min(size, smallest_refused)
            self._waiting.append((request, number, NOWHERE))
        if self.pool is not None:
            sizes = Counter(request.cpu_millicores for request, _, _ in self._waiting)
            self.pool.preempt(Demand(self._requirements(size), count) for size, count in sizes.items())
        if self._waiting:
            self._clock.after(self._retry_us, self._try_waiting)

    def _try(self, pending: PendingRequest) -> bool:
        request, number, excluded = pending
        world = self._world
        owner = request.number % len(world.replicas)
        attempt_id = f"{request.number}.{number}"
        requirements = self._requirements(request.cpu_millicores)
        if request.image is not None:
            requirements = replace(requirements, images=(request.image,))
        index = world.replicas[owner].choose(attempt_id, requirements, excluded, self._clock.now_s)
        if index is None:
            return False
        node = world.nodes[index]
        pod = PodAllocation(
            f"pod {attempt_id}",
            attempt_id,
            node.name,
            requirements.nominal,
            requirements.requests_at(self._settings.overcommit),
        )
        attempt = SimulatedAttempt(attempt_id, number, request, owner, node, node.uid, pod)
        node.assigned[attempt_id] = attempt
        node.need_cpu += request.cpu_millicores
        self._tally.starting += 1
        self._clock.after(request.create_us * 9 // 10, self._registered, attempt)
        self._clock.after(request.create_us, self._create_answered, attempt)
        attempt.answer_us = self._clock.now_us + request.create_us
        if self._settings.share_delay is not None:
            for other in world.replicas:
                if other is not world.replicas[owner]:
                    delay_us = self._settings.share_delay.draw(self._share_delays)
                    self._clock.after(delay_us, self._shared, (attempt, other))
        world.compare(node)
        return True

    def _requirements(self, cpu_millicores: int) -> Requirements:
        requirements = self._requirements_by_size.get(cpu_millicores)
        if requirements is None:
            nominal = Resources(cpu_millicores, GIB)
            requirements = self._requirements_by_size[cpu_millicores] = Requirements(
                nominal, Requests(cpu_millicores, GIB), divides_cpu=True
            )
        return requirements

    def _place_again(self, attempt: SimulatedAttempt, excluded: frozenset[str] = NOWHERE) -> None:
        self._tally.starting -= 1
        if attempt.deleting:
            self._tally.ended += 1
        # Give up on a Sandbox whose Pod is rejected after the simulated duration is over. Otherwise the simulation
        # would never end if the operator keeps choosing nodes that are full.
        elif attempt.refused and self._clock.now_us > self._end_us:
            self._tally.refused += 1
            self._tally.waiting += 1
        else:
            took_us = self._clock.now_us - (attempt.answer_us - attempt.request.create_us)
            # Wait before retrying. With zero latency, full nodes would otherwise reject the Pod in an endless loop.
            proceed = self._wait if attempt.refused and took_us < RETRY_US else self._place
            proceed((attempt.request, attempt.number + 1, excluded))

    # --- what happens on the node ---

    def _registered(self, attempt: SimulatedAttempt) -> None:
        node = attempt.node
        request = attempt.request
        if attempt.lost:
            return
        if not node.is_up:
            self.lose(attempt)
            return
        if not node.has_room(request.cpu_millicores):
            attempt.refused = True
            self._leave(attempt)
            if self._watch is not None:
                self._see_later(attempt, self._end_seen)
            return
        self._tally.starting -= 1
        if self.pool is not None:
            self._tally.start_us.setdefault(request.number, attempt.answer_us - request.at_us)
        attempt.present = True
        node.present[attempt.attempt_id] = attempt.pod.nominal
        node.sandbox_cpu += request.cpu_millicores
        if request.image is None:
            self._run(attempt)
        else:
            self._wait_for_image(attempt, request.image)

    def _wait_for_image(self, attempt: SimulatedAttempt, image: str) -> None:
        node = attempt.node
        request = attempt.request
        disk = self._world.disks[attempt.node]
        is_measured = request.at_us >= self._measured_from_us

        def start_pod() -> None:
            node.pulling_cpu -= request.cpu_millicores
            if is_measured:
                self._tally.waits_us.append(self._clock.now_us - request.at_us)
            self._run(attempt)

        if is_measured and disk.needs_pull(image):
            self._tally.pulls += 1
        node.pulling_cpu += request.cpu_millicores
        self._see_later(attempt, self._starting_seen)
        disk.acquire(image, start_pod)

    def _run(self, attempt: SimulatedAttempt) -> None:
        request = attempt.request
        if self._watch is not None:
            self._see_later(attempt, self._running_seen)
        if request.lifetime_us is not None:
            self._clock.after(request.lifetime_us, self._delete, attempt)
        if request.exit_us is not None:
            self._clock.after(request.exit_us, self._ended, attempt)

    def _ended(self, attempt: SimulatedAttempt) -> None:
        if not attempt.present:
            return
        attempt.present = False
        node = attempt.node
        del node.present[attempt.attempt_id]
        node.sandbox_cpu -= attempt.request.cpu_millicores
        if attempt.request.image is not None:
            self._world.disks[node].release(attempt.request.image)
        self._leave(attempt)
        self._tally.ended += 1
        if self._watch is not None:
            self._see_later(attempt, self._end_seen)
        else:
            node.unseen_ends[attempt.attempt_id] = attempt

    def _leave(self, attempt: SimulatedAttempt) -> None:
        node = attempt.node
        del node.assigned[attempt.attempt_id]
        node.need_cpu -= attempt.request.cpu_millicores
        node.used_us = self._clock.now_us
        self._world.compare(node)

    # --- what the operator learns and does ---

    def _create_answered(self, attempt: SimulatedAttempt) -> None:
        attempt.answered = True
        owner = self._world.replicas[attempt.owner]
        owner.ledger.create_answered(attempt.pod, 1)
        if attempt.orphaned or (attempt.refused and self._watch is None):
            self._end_seen(attempt)
        elif self._watch is None:
            # If the simulated operator does not watch Pods, it assumes that a Pod has started once
            # its creation is confirmed.
            owner.ledger.pod_observed(attempt.pod)
        self._world.compare(attempt.node)

    def _shared(self, event: tuple[SimulatedAttempt, Replica]) -> None:
        attempt, other = event
        if not attempt.end_seen and not attempt.running_seen:
            other.ledger.pod_observed(replace(attempt.pod, starting=True))
            self._world.compare(attempt.node)

    def _starting_seen(self, attempt: SimulatedAttempt) -> None:
        owner = self._world.replicas[attempt.owner]
        owner.ledger.pod_observed(replace(attempt.pod, starting=True))
        owner.image_seen(attempt, Presence.PULLING, self._clock.now_s)

    def _running_seen(self, attempt: SimulatedAttempt) -> None:
        if not attempt.end_seen:
            attempt.running_seen = True
            for replica in self._watchers(attempt):
                replica.ledger.pod_observed(attempt.pod)
                replica.image_seen(attempt, Presence.PRESENT, self._clock.now_s)
            if len(self._world.replicas) > 1:
                self._world.compare(attempt.node)

    def _end_seen(self, attempt: SimulatedAttempt) -> None:
        if attempt.end_seen:
            return
        self.forget(attempt)
        self._world.compare(attempt.node)
        if attempt.refused:
            self._place_again(attempt, frozenset({attempt.node_uid}))
        elif attempt.lost:
            self._place_again(attempt)

    def forget(self, attempt: SimulatedAttempt) -> None:
        """Mark the attempt's Pod as ended in every operator replica that watches it."""
        attempt.end_seen = True
        attempt.node.unseen_ends.pop(attempt.attempt_id, None)
        for replica in self._watchers(attempt):
            replica.pod_ended(attempt)
            replica.image_seen(attempt, None, self._clock.now_s)

    def listing_arrived(self, node: TrueNode, listed: Container[str]) -> None:
        """Without a Pod watch, read the ended Pods that a report omits, so that the operator learns of their end."""
        for attempt in [a for a in node.unseen_ends.values() if a.answered and a.attempt_id not in listed]:
            self._end_seen(attempt)

    def _delete(self, attempt: SimulatedAttempt) -> None:
        if not attempt.answered:
            self._clock.at(attempt.answer_us, self._delete, attempt)
            return
        attempt.deleting = True
        if attempt.lost or attempt.end_seen:
            return
        self._clock.after(attempt.request.delete_us * 9 // 10, self._ended, attempt)
        self._clock.after(attempt.request.delete_us, self._delete_answered, attempt)

    def _delete_answered(self, attempt: SimulatedAttempt) -> None:
        if attempt.end_seen or attempt.lost:
            return
        self._world.replicas[attempt.owner].ledger.delete_answered(attempt.attempt_id)
        if self._watch is None:
            self._end_seen(attempt)
        self._world.compare(attempt.node)

    def lose(self, attempt: SimulatedAttempt) -> None:
        """Mark the attempt's Pod as lost because its node failed. The operator does not know this yet."""
        self._tally.failed += 1
        self._tally.starting += attempt.present
        attempt.present = False
        attempt.lost = True

    def node_lost(self, attempts: list[SimulatedAttempt]) -> None:
        """Place the sandboxes of a deleted Node again, each as soon as its Pod's create request has a response."""
        for attempt in attempts:
            if not attempt.lost:
                self.lose(attempt)
            if attempt.answered:
                self._end_seen(attempt)
            else:
                attempt.orphaned = True

    def _watchers(self, attempt: SimulatedAttempt) -> list[Replica]:
        replicas = self._world.replicas
        if len(replicas) == 1 or self._settings.share_delay is not None:
            return replicas
        return [replicas[attempt.owner]]

    def _see_later(self, attempt: SimulatedAttempt, see: Callable[[SimulatedAttempt], None]) -> None:
        """Schedule a watch event, preserving the order of the Pod's events."""
        assert self._watch is not None  # noqa: S101
        at_us = max(self._clock.now_us + self._watch.draw(self._watch_delays), attempt.shown_at_us)
        attempt.shown_at_us = at_us
        self._clock.at(at_us, see, attempt)
