"""Checks that a virtual cluster comes to rest once nothing changes from outside.

1. No Pod is created or deleted, and no status is written. Only a pool may go on, at the pace of its `maxAge` or of its
   backoff after failed Pods. None may have needed its brake, which would hide a loop. The one stated limit is
   that warm Pods which use more than expected can push those beside them from node to node.
2. Each replica's ledger holds exactly the Pods that have not ended.
3. A Sandbox that can start nowhere has ended, unless no node has room for it.
4. No controller has raised an unexpected exception.
5. No Sandbox was ever Ready in a Pod that it did not own.

Timers, such as a start deadline or an estimate's expiry, may first cause a few more changes. So the audit waits for
five quiet minutes, but neither for ever nor for any number of Pods.
"""

import asyncio
from collections import Counter, defaultdict
from math import ceil
from typing import NamedTuple

from sandberth.control.scheduling.requirements import requirements_of
from sandberth.core.usage.profiles import RESOURCES
from tests.support.virtualcluster import never_starts, now_s

QUIET_SECONDS = 300
MAX_SECONDS = 3000
CHECK_SECONDS = 23  # It shares no factor with a report interval or a `maxAge`, so that checks meet each phase.
MAX_PODS_BEFORE_REST = 8  # For each Sandbox and pool, which may also replace its Pods a few times.
MAX_POOL_REPLACEMENTS = 3
MAX_WRITES_PER_POD_CHANGE = 3
MIN_POOL_BACKOFF_SECONDS = 30  # It avoids a node that has failed a Pod, and bears with one at a ceiling, for so long.
MIN_UNDERESTIMATE = 1.1


class Change(NamedTuple):
    at_s: float
    what: str


class ChangeLog:
    """Records the changes of each Sandbox and pool, including those of its Pods, by its UID."""

    def __init__(self, api):
        self.began_s = now_s()
        self.by_owner = defaultdict(list)
        self.names = {}
        self.with_failed_pods = set()
        self.underestimated_pools = set()
        self._nodes_by_pool = defaultdict(set)
        self._api = api
        self._pod_uids = {pod.uid for pod in api.pods.values()}
        api.watchers.append(self._observe)
        api.pod_watchers.append(self._note_node)
        for pod in api.pods.values():
            self._note_node(pod)

    def may_be_pushed(self, pool_uid):
        """Return whether a pool has shared a node with one whose Pods use more than expected, which may be itself."""
        nodes = self._nodes_by_pool[pool_uid]
        return any(nodes & self._nodes_by_pool[uid] for uid in self.underestimated_pools)

    def _note_node(self, pod):
        if pod.warm is not None and pod.node_name:
            self._nodes_by_pool[pod.warm.pool_uid].add(pod.node_name)

    def _observe(self, path, body, deleted):
        metadata = body["metadata"]
        if "/sandboxes/" in path or "/sandboxpools/" in path:
            self._add(metadata, metadata["namespace"], "status")
        elif "/pods/" in path and metadata.get("ownerReferences"):
            self._observe_pod(path, metadata, deleted)

    def _observe_pod(self, path, metadata, deleted):
        (owner,) = metadata["ownerReferences"]
        if deleted:
            self._add(owner, metadata["namespace"], "delete")
        elif metadata["uid"] not in self._pod_uids:
            self._pod_uids.add(metadata["uid"])
            self._add(owner, metadata["namespace"], "create")
        elif self._api.pods[path].start_failure:
            self.with_failed_pods.add(owner["uid"])

    def _add(self, owner, namespace, what):
        self.names[owner["uid"]] = f"{namespace}/{owner['name']}"
        self.by_owner[owner["uid"]].append(Change(now_s(), what))


async def assert_comes_to_rest(cluster):
    cluster.flaky_writes.rate = 0
    log = ChangeLog(cluster.api)
    while True:
        await asyncio.sleep(CHECK_SECONDS)
        seconds = now_s() - log.began_s
        assert not any(replica.unexpected_exceptions for replica in cluster.all_replicas), "a controller has raised"
        assert not cluster.ownership.ready_without_pod, "they were Ready in a Pod that they did not own"
        log.underestimated_pools.update(_underestimated_pools(cluster))
        assert not (braked := list(_needs_of_the_brake(cluster, log))), braked
        assert not (loops := list(_loops(cluster, log, seconds))), loops
        if seconds < QUIET_SECONDS:
            continue
        problems = [*_recent_changes(cluster, log), *_ledger_differences(cluster), *_endless_starts(cluster)]
        if not problems:
            return
        assert seconds < MAX_SECONDS, problems


def _underestimated_pools(cluster):
    fleet = cluster.leader.state.fleet
    for pod in cluster.api.pods.values():
        allocation = fleet.ledger.pod(pod.uid)
        if pod.warm is None or pod.warm.on_claim or pod.phase != "Running" or allocation is None:
            continue
        if (usage := fleet.usage.of_pod(allocation)) is None:
            continue
        for resource in RESOURCES:
            expected = fleet.usage.estimate(resource, usage.profile).expected
            if usage.measured.get(resource, 0) > MIN_UNDERESTIMATE * expected:
                yield pod.warm.pool_uid


def _needs_of_the_brake(cluster, log):
    for uid, reason, message in cluster.api.pool_conditions:
        is_stated_limit = log.may_be_pushed(uid) and "ceiling" in message
        if reason == "Churning" and not is_stated_limit:
            yield f"loop: {message}"


def _creates(changes):
    return sum(change.what == "create" for change in changes)


def _regular_creates(cluster, log, pool, seconds):
    """Return how many Pods the manual lets a pool create in this time. A Sandbox has no `pool`."""
    if pool is None:
        return 0
    rounds = seconds // pool.spec.max_age_seconds
    if cluster.leader.state.settings.scheduler_after_seconds is not None:
        rounds *= 2  # A replacement may first be an unbound Pod, which a node with its own ratio does not get.
    if pool.uid in log.with_failed_pods:
        tries = len(cluster.reporters) + 1  # One on each node, and one with unbound Pods.
        rounds += tries * ceil(seconds / MIN_POOL_BACKOFF_SECONDS)
    if log.may_be_pushed(pool.uid):
        rounds += ceil(seconds / MIN_POOL_BACKOFF_SECONDS)
    return int(rounds and (rounds + 1) * pool.spec.ready)


def _loops(cluster, log, seconds):
    for uid, changes in log.by_owner.items():
        pool = cluster.leader.state.stores.pools.get(uid)
        replacements = 0 if pool is None else MAX_POOL_REPLACEMENTS * pool.spec.ready
        if _creates(changes) > MAX_PODS_BEFORE_REST + replacements + _regular_creates(cluster, log, pool, seconds):
            yield f"loop: {log.names[uid]} has created {_creates(changes)} Pods in {seconds:.0f} s"


def _recent_changes(cluster, log):
    recent = {uid: Counter(_since(changes, QUIET_SECONDS)) for uid, changes in log.by_owner.items()}
    pod_changes = sum(counts["create"] + counts["delete"] for counts in recent.values())
    reasons = _waiting_reasons(cluster)
    backoffs = QUIET_SECONDS // MIN_POOL_BACKOFF_SECONDS
    for uid, counts in recent.items():
        pool = cluster.leader.state.stores.pools.get(uid)
        max_pods = _regular_creates(cluster, log, pool, QUIET_SECONDS)
        max_writes = MAX_WRITES_PER_POD_CHANGE * pod_changes  # A status may follow the Pods of a pool that goes on.
        if reasons[uid] == "NoEligibleNode" and "QuotaExceeded" in reasons.values():
            max_writes += 2 * backoffs  # Each try at a quota reserves room for a moment, which its message may show.
        if max(counts["create"], counts["delete"]) > max_pods or counts["status"] > max_writes:
            yield f"no rest: {log.names[uid]} has had {dict(counts)} in {QUIET_SECONDS} s"


def _waiting_reasons(cluster):
    stores = cluster.leader.state.stores
    of_pools = {pool.uid: each.reason for pool in stores.pools for each in pool.status.conditions}
    return defaultdict(str, of_pools | {seen.uid: seen.waiting_reason for seen in stores.sandboxes})


def _since(changes, seconds):
    return [change.what for change in changes if now_s() - change.at_s < seconds]


def _ledger_differences(cluster):
    for replica in cluster.api.replicas:
        for account in replica.state.ledger.accounts():
            live = {pod.uid for pod in cluster.pods_on(account.node_name) if not pod.terminal}
            held = {each.pod_uid or each.key for each in account.allocations.values()}
            unanswered = account.optimistic.creates_in_progress
            if held != live or unanswered:
                yield f"ledger: {account.node_name} differs in {held ^ live}, with {unanswered} creates in progress"


def _endless_starts(cluster):
    state = cluster.leader.state
    for seen in state.stores.sandboxes:
        if seen.is_finished or not never_starts(spec := seen.parse().spec):
            continue
        request = state.request(requirements_of(spec, namespace=seen.namespace))
        has_room = any(request.rejection(node.without_warm_pods()) is None for node in state.fleet.nodes.values())
        may_have_pod = has_room and not cluster.api.is_at_quota(seen.namespace)
        if may_have_pod or seen.phase != "Pending":
            yield f"endless start: {seen.namespace}/{seen.name} is still {seen.phase}"
