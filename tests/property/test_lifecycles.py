"""Drives the real reconciler through any order of events in one Sandbox's life. `make lifecycles` tries many more.

Two replicas watch one fake API server. The model keeps its own record of what has really run, and judges each Pod that
the Sandbox gets, and its final status.
"""

import asyncio
import copy
import os
from contextlib import closing
from dataclasses import dataclass

import pytest
from hypothesis import seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from sandberth.kube import names
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import pod_path
from sandberth.kube.resources.poddecoding import convert_pod
from tests.property import kubelet
from tests.support.builders import a_fleet, a_node
from tests.support.claims import SPEC, PoolHarness
from tests.support.seeds import FIRST_SEED
from tests.unit.fake_api import LOST_RESPONSE, Harness

SEQUENCES = int(os.environ.get("SANDBERTH_SEQUENCES", "400"))
PARTS = max(2, SEQUENCES // 500)  # Memory grows with the length of a run.
UID = "uid-box"
BUSY = ApiError(429, "TooManyRequests", "try again")
NODES = [a_node(f"node-{letter}", labels={"kubernetes.io/arch": "amd64"}) for letter in "abcd"]
CONTAINERS = {"containers": [{"name": "sandbox", "image": "a"}], "initContainers": [{"name": "init", "image": "a"}]}
RETRYING = {"name": "sandbox", "image": "a", "restartPolicy": "OnFailure"}
SPECS = {
    "cold": {},
    "warm": SPEC,
    "init": {"image": None, "podTemplate": {"spec": CONTAINERS | {"restartPolicy": "Always"}}},
    "init once": {"image": None, "podTemplate": {"spec": CONTAINERS}},
    "retrying": {"image": None, "podTemplate": {"spec": {"containers": [RETRYING]}}},
}
CODES = st.sampled_from([0, 143])


@dataclass
class Life:
    """What has really happened to one Pod."""

    uid: str = ""
    ran: bool = False
    main_ran: bool = False
    check_ran: bool = False
    has_exited: bool = False  # Its program has, for good. A sidecar may still run.
    is_restarting: bool = False
    result: str = ""  # The phase that its program has earned by itself.
    is_cleared: bool = False  # Its kubelet has confirmed that it was stopped before anything ran.
    was_evicted: bool = False
    is_excused: bool = False  # The Sandbox was suspended, or all who knew of it died before they could write.


class Lifecycle(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.loop = asyncio.new_event_loop()
        self.life = Life()
        self.evictions = 0
        self.failed_starts = 0
        self.write_error = None
        self.has_ended = False
        self.unrecorded_changes = 0
        self.late_events = []  # About the warm Pod, each with whether it is a deletion.
        self.lacks_proof = False  # Of how the warm Pod has ended.
        self.hand_over_fault = None

    def teardown(self):
        with closing(self.loop):
            if hasattr(self, "leader"):
                self.comes_to_rest()
                self.settle()

    @initialize(
        kind=st.sampled_from([*SPECS, "warm"]),
        recovery=st.sampled_from(["Never", "Recreate"]),
        error=st.sampled_from([None, BUSY]),
        loses_create=st.booleans(),
        runs=st.booleans(),
        sidecar_code=st.sampled_from([None, None, 0, 143]),
        hand_over_fault=st.sampled_from([None, "lost", "lost, and the Pod is deleted"]),
        has_check=st.booleans(),
    )
    def apply(
        self, kind, recovery, error, *, loses_create, runs, sidecar_code=None, hand_over_fault=None, has_check=False
    ):
        self.has_check = has_check and kind != "warm"  # An injected init container.
        self.hand_over_fault = hand_over_fault
        self.kind = kind
        self.recovery = recovery
        self.write_error = error
        self.has_sidecar = sidecar_code is not None and kind != "warm"
        self.sidecar_code = sidecar_code
        self.leader = PoolHarness("OnClaim") if kind == "warm" else Harness(a_fleet(*NODES))
        self.warm_path = pod_path("team", self.leader.warm if kind == "warm" else "none")
        self.leader.state.rng.seed(0)
        self.api = self.leader.api
        self.api.refusals = [LOST_RESPONSE] * loses_create
        self.intercept_writes()
        self.leader.apply(recovery=recovery, **SPECS[kind])
        self.start_standby()
        self.reconcile(1 + runs, 0)
        if runs and self.phase() == "Pending":  # Most of what can go wrong comes after this.
            self.start(only_init=False)

    def intercept_writes(self):
        put = self.api.put_sandbox_status
        delete = self.api.delete_pod

        async def put_status(metadata, status):
            stored = None if self.write_error is BUSY else await put(metadata, status)
            if self.write_error:
                raise self.write_error
            return stored

        async def delete_pod(namespace, name, *arguments, **options):
            if is_deleted := await delete(namespace, name, *arguments, **options):
                metadata = self.leader.pod(name)["metadata"]
                if "deletionTimestamp" not in metadata:
                    metadata |= kubelet.deletion() | {"resourceVersion": self.api.next_version()}
            return is_deleted

        async def patch_pod(pod, patch):
            patched = await self.first_leader.patch_pod(pod, patch)
            if "ownerReferences" not in patch["metadata"] or self.hand_over_fault is None:
                return patched
            if self.hand_over_fault != "lost":
                self.judge()
                self.late_events.append((patched, False))
                self.remove_warm_pod()
            raise LOST_RESPONSE

        async def delete_warm_pod(pod):
            return await delete_pod(pod.namespace, pod.name, pod.uid, pod.resource_version)

        self.first_leader = self.leader
        self.api.patch_pod = patch_pod
        self.api.delete_warm_pod = delete_warm_pod
        self.api.put_sandbox_status = put_status
        self.api.delete_pod = delete_pod
        self.api.admit = self.admit

    def admit(self, pod):
        pod["metadata"]["creationTimestamp"] = kubelet.BEGAN
        if self.has_sidecar:
            pod["spec"]["containers"].append({"name": "proxy", "image": "a"})
        if self.has_check:
            pod["spec"]["initContainers"] = [{"name": "check"}, *pod["spec"].get("initContainers", ())]

    def start_standby(self):
        self.standby = Harness(a_fleet(*NODES), self.leader.state.metrics)
        self.standby.api = self.standby.state.api = self.api
        self.standby.state.rng.seed(0)
        self.deliver()

    def deliver(self):
        for replica in (self.leader, self.standby):
            replica.state.stores.observe_sandbox(copy.deepcopy(self.leader.sandbox()))
            for pod in self.pods():
                replica.deliver_pod_event(pod)

    def pods(self):
        return [
            each
            for each in self.api.objects.values()
            if each["metadata"].get("ownerReferences", [{}])[0].get("uid") == UID
        ]

    def phase(self):
        return next((pod["status"]["phase"] for pod in self.pods()), None)

    def is_live(self):
        return self.phase() in {"Pending", "Running"} and not self.life.has_exited

    def is_running(self):
        return self.phase() == "Running" and not self.life.has_exited

    def is_restarted_after(self, code):
        return self.kind == "init" or (self.kind == "retrying" and code != 0)

    def is_deleting(self):
        return any("deletionTimestamp" in pod["metadata"] for pod in self.pods())

    def report(self, status):
        (pod,) = self.pods()
        pod["status"] = kubelet.with_sidecar(status, self.sidecar_code) if self.has_sidecar else status
        self.change_metadata()

    def change_metadata(self, **fields):
        self.pods()[0]["metadata"] |= fields | {"resourceVersion": self.api.next_version()}
        self.deliver()

    def stop(self, code, **fields):
        self.report(kubelet.stopped(self.pods()[0]["status"], code, **fields))

    def exit_before_sidecar(self, state):
        self.life.has_exited = True
        self.report(kubelet.status("Running", state))

    def stop_sidecar(self, **fields):
        state = self.pods()[0]["status"]["containerStatuses"][-1]["state"]
        self.report(kubelet.status("Failed" if state["terminated"]["exitCode"] else "Succeeded", state, **fields))

    # --- the operator and the user ---

    @rule(times=st.integers(1, 4), seconds=st.sampled_from([1, 700]))
    def reconcile(self, times, seconds):
        if seconds > 1:
            self.catch_up()
        self.leader.now_s += seconds
        for _ in range(times):
            self.loop.run_until_complete(self.leader.step(UID))
            self.deliver()
            self.judge()
        if times > 1 and self.write_error is None:
            self.unrecorded_changes = 0

    @rule()
    def settle(self):
        self.write_error = None
        self.reconcile(3, 1)
        if self.is_deleting():
            self.delete_gracefully(143)
            self.remove_pod()
        self.reconcile(3, 400)

    @rule(error=st.sampled_from([None, BUSY, LOST_RESPONSE]))
    def set_write_error(self, error):
        self.write_error = error

    @rule()
    def change_leader(self):
        self.catch_up()
        self.leader = self.standby
        self.failed_starts = 0
        self.start_standby()
        self.unrecorded_changes += 1
        self.life.is_excused |= self.unrecorded_changes > 1
        self.lacks_proof |= self.unrecorded_changes > 1

    @rule()
    def suspend_or_resume(self):
        self.leader.edit(suspended=not self.leader.sandbox()["spec"].get("suspended"))
        self.deliver()

    # --- the pool ---

    def has_warm_pod(self):
        pod = self.api.objects.get(self.warm_path)
        return pod is not None and names.WARM_LABEL in pod["metadata"]["labels"]

    def remove_warm_pod(self):
        pod = self.api.objects.pop(self.warm_path)
        pod["metadata"]["resourceVersion"] = self.api.next_version()
        self.late_events.append((pod, True))

    @precondition(has_warm_pod)
    @rule(how=st.sampled_from(["remove", "delete", "orphan", "evict", "fail", "touch"]), is_seen=st.booleans())
    def disturb_warm_pod(self, how, is_seen):
        """Deleting, editing or scaling its pool, or draining its node, reaches a claim in one of these ways."""
        pod = self.api.objects[self.warm_path]
        match how:
            case "delete":
                pod["metadata"] |= kubelet.deletion()
            case "orphan":
                pod["metadata"].pop("ownerReferences", None)
            case "evict":
                pod["status"]["conditions"] = kubelet.disrupted("EvictionByEvictionAPI")
            case "fail":
                pod["status"] = kubelet.status("Failed", kubelet.exited(137))
        pod["metadata"]["resourceVersion"] = self.api.next_version()
        self.late_events.append((copy.deepcopy(pod), False))
        if how == "remove":
            self.remove_warm_pod()
        if is_seen:
            self.catch_up()

    @precondition(lambda self: self.kind == "warm" and self.first_leader.state.warm.pools)
    @rule()
    def delete_pool(self):
        self.first_leader.state.warm.apply_pool(self.first_leader.cached.pool, None)

    @precondition(lambda self: self.late_events)
    @rule()
    def catch_up(self):
        for pod, deleted in self.late_events:
            for replica in (self.leader, self.standby):
                replica.deliver_pod_event(pod, deleted=deleted)
        self.late_events.clear()

    @precondition(lambda self: self.late_events)
    @rule()
    def relist(self):
        self.late_events.clear()
        self.lacks_proof = True
        pods = [convert_pod(body) for path, body in self.api.objects.items() if "/pods/" in path]
        for replica in (self.leader, self.standby):
            replica.state.stores.pods.replace(pods, int(self.api.next_version()))

    # --- the node ---

    @precondition(lambda self: self.phase() == "Pending")
    @rule(only_init=st.booleans())
    def start(self, only_init):
        self.life.ran = True
        if self.kind in {"init", "init once"} and only_init:
            self.report(kubelet.status("Pending", kubelet.waiting("PodInitializing"), kubelet.RUNNING))
        else:
            self.life.main_ran = True
            self.failed_starts = 0
            self.report(kubelet.status("Running", kubelet.RUNNING, kubelet.exited(0) if self.kind == "init" else None))

    @precondition(lambda self: self.phase() == "Pending" and not self.life.ran and not self.is_deleting())
    @rule(is_final=st.booleans())
    def fail_to_start(self, is_final):
        if is_final:
            self.failed_starts += 1
            self.report(kubelet.status("Failed", kubelet.exited(128, "StartError")))
        else:
            self.report(kubelet.status("Pending", kubelet.waiting("ErrImagePull")))

    @precondition(lambda self: self.has_check and self.is_live() and not self.is_deleting())
    @rule(fails=st.booleans())
    def run_check(self, fails):
        """If anything has run before, the node has rebooted, and its kubelet no longer knows that."""
        self.life.check_ran = True
        is_final = fails and self.kind != "init"
        if is_final and not self.life.ran:
            self.failed_starts += 1
        check = {"name": "check", "state": kubelet.exited(126) if fails else kubelet.RUNNING}
        phase = "Failed" if is_final else "Pending"
        self.report(kubelet.status(phase, kubelet.waiting("PodInitializing"), initContainerStatuses=[check]))

    @precondition(lambda self: self.is_running() and not self.is_deleting())
    @rule(how=st.sampled_from(["success", "failure", "disk"]))
    def end_by_itself(self, how):
        code = int(how != "success")
        if how == "disk":
            self.life.result = "Failed"
            self.stop(code, reason="Evicted", message=kubelet.OWN_DISK)
        elif self.is_restarted_after(code):
            self.restart_after(code)
        else:
            self.life.result = "Failed" if code else "Succeeded"
            if self.has_sidecar:
                self.exit_before_sidecar(kubelet.exited(code))
            else:
                self.stop(code)

    def restart_after(self, code):
        running = self.pods()[0]["status"]
        self.life.is_restarting = True
        self.report(running | {"containerStatuses": [{"name": "sandbox", "state": kubelet.exited(code)}]})
        self.reconcile(1, 1)
        self.life.is_restarting = False
        self.report(running)

    @precondition(lambda self: self.is_running() and not self.is_deleting())
    @rule(code=CODES, seconds=st.sampled_from([1, 60, 61]), is_drained=st.booleans(), operator_looks=st.booleans())
    def report_end_after_deletion(self, code, seconds, is_drained, operator_looks):
        """The program ends by itself, the Pod is deleted some seconds later, and only then the kubelet reports."""
        self.change_metadata(**kubelet.deletion(seconds))
        if operator_looks:
            self.reconcile(1, 1)
        if seconds > 60 and not self.is_restarted_after(code):
            self.life.result = "Failed" if code else "Succeeded"
        self.stop(code, conditions=kubelet.disrupted("EvictionByEvictionAPI") * is_drained)

    @precondition(lambda self: self.is_running() and not self.is_deleting())
    @rule(code=CODES)
    def report_stop_after_forced_delete(self, code):
        """A deletion stops the program, a forced one moves the timestamp, and a finalizer keeps the Pod."""
        self.change_metadata(**kubelet.deletion())
        self.change_metadata(**kubelet.deletion(5, grace_seconds=0))
        self.stop(code)

    @precondition(lambda self: self.is_running() and self.has_sidecar and self.kind == "cold")
    @rule()
    def lose_container(self):
        self.exit_before_sidecar(kubelet.MADE_UP)

    @precondition(lambda self: self.is_running() and self.has_sidecar and self.kind == "cold")
    @rule(code=CODES, operator_looks=st.booleans())
    def evict_slowly(self, code, operator_looks):
        """The status shows the eviction only once the sidecar has stopped too."""
        self.life.was_evicted = not self.is_deleting()
        self.api.evicted[self.life.uid] = kubelet.LOW_ON_MEMORY
        self.exit_before_sidecar(kubelet.exited(code))
        if operator_looks:
            self.reconcile(1, 1)
        self.stop_sidecar(conditions=kubelet.disrupted("TerminationByKubelet", kubelet.LOW_ON_MEMORY))

    @precondition(is_live)
    @rule(code=CODES)
    def reject(self, code):
        self.life.is_cleared = not self.life.ran and not self.life.check_ran
        is_hidden = self.phase() == "Running" and code == 0
        self.report(kubelet.rejected_then_exited_with_0() if is_hidden else kubelet.REJECTED)

    @precondition(is_live)
    @rule(code=CODES)
    def evict(self, code):
        self.life.was_evicted = self.life.ran
        reason = {"reason": "Evicted", "message": kubelet.LOW_ON_MEMORY} if code else {}
        self.stop(code, conditions=kubelet.disrupted("TerminationByKubelet", kubelet.LOW_ON_MEMORY), **reason)

    @precondition(is_live)
    @rule(fails_to_start=st.booleans(), changes_leader=st.booleans())
    def fail_on_every_node(self, fails_to_start, changes_leader):
        for _ in range(7):
            if self.phase() == "Pending" and fails_to_start and not self.life.ran and not self.is_deleting():
                self.fail_to_start(is_final=True)
            elif self.is_live():
                self.start(only_init=False)
                self.evict(143)
            self.settle()
            if self.has_ended:
                return
            if changes_leader:
                self.change_leader()

    @precondition(is_running)
    @rule()
    def reboot(self):
        if self.kind == "init":
            self.report(kubelet.status("Pending", kubelet.waiting("PodInitializing"), kubelet.RUNNING))
        else:
            self.report(kubelet.status("Failed", kubelet.exited(255, "Unknown")))

    @precondition(pods)
    @rule(code=CODES)
    def delete_gracefully(self, code):
        if not self.is_deleting():
            self.change_metadata(**kubelet.deletion())
        if self.is_live():
            self.life.is_cleared = not self.life.ran and not self.life.check_ran
            self.stop(code)
        elif self.phase() == "Running":
            self.stop_sidecar()

    @precondition(pods)
    @rule()
    def remove_pod(self):
        """The Pod goes at once: after a forced delete, or because its kubelet has finished with it."""
        (pod,) = self.pods()
        self.leader.remove_pod(pod["metadata"]["name"])
        self.standby.deliver_pod_event(pod, deleted=True)

    # --- the promises ---

    @invariant()
    def has_at_most_one_pod(self):
        assert len(self.pods()) <= 1

    def comes_to_rest(self):
        """Without new events, the operator soon stops writing."""
        self.write_error = None
        for _ in range(6):
            calls = len(self.api.calls)
            self.reconcile(2, 0)
            if len(self.api.calls) == calls:
                return
        raise AssertionError("it never comes to rest")

    def judge(self):
        status = self.leader.status()
        reasons = {each["reason"] for each in status.get("conditions", ())}
        if "Suspended" in reasons:
            self.life.is_excused = True
            self.evictions = 0
            self.failed_starts = 0
        for pod in self.pods():
            if pod["metadata"]["uid"] != self.life.uid:
                self.judge_new_pod(pod)
        if "PodReady" in reasons:
            assert self.life.uid, "it is Ready in a Pod that it does not own"
        if status.get("phase") in {"Succeeded", "Failed"} and not self.has_ended:
            self.has_ended = True
            life = self.life
            if not life.is_excused:
                assert status["phase"] == (life.result or "Failed")
                assert life.uid or self.lacks_proof, "it was given up although it never had a Pod"
                assert not life.is_restarting, "it was given up although its container restarts"
                assert not life.is_cleared, "it was given up although it has not run"
                assert not (life.main_ran and "StartDeadlineExceeded" in reasons), "the deadline outlived the start"

    def judge_new_pod(self, pod):
        assert not self.has_ended
        if not self.life.is_excused:
            self.evictions += self.life.was_evicted
            assert not (self.life.ran and self.recovery == "Never"), "it runs twice"
            assert not self.life.result, "its own end was not final"
            assert self.evictions < 5
            assert self.failed_starts < 3
        is_warm = pod["status"]["phase"] == "Running"
        self.life = Life(pod["metadata"]["uid"], ran=is_warm, main_ran=is_warm)


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("part", range(PARTS))
def test_promises_hold_in_any_order_of_events(part):
    machine = seed(PARTS * FIRST_SEED + part)(Lifecycle)

    run_state_machine_as_test(
        machine, settings=settings(max_examples=SEQUENCES // PARTS, stateful_step_count=12, report_multiple_bugs=False)
    )


@pytest.mark.parametrize(
    ("kind", "error", "steps"),
    [
        ("cold", None, [("reject", 143)]),
        ("cold", BUSY, [("remove_pod",), ("change_leader",)]),
        ("init", None, [("settle",), ("reboot",), ("reconcile", 1, 700)]),
        ("init", None, [("reboot",), *[("change_leader",), ("settle",)] * 2]),
    ],
    ids=[
        "rejected after it ran",
        "deleted before its status was written",
        "Pending after a reboot",
        "rebooted before its status was written",
    ],
)
def test_promises_hold_when_the_pod_no_longer_shows_that_it_ran(kind, error, steps):
    machine = Lifecycle()
    machine.apply(kind, "Never", error, loses_create=False, runs=True)

    for name, *arguments in steps:
        getattr(machine, name)(*arguments)

    machine.teardown()
    assert machine.has_ended == (kind == "cold")


@pytest.mark.parametrize("sidecar_code", [0, 143])
@pytest.mark.parametrize(
    ("kind", "step", "phase", "pods"),
    [
        ("cold", ("lose_container",), "Starting", 2),
        ("cold", ("report_end_after_deletion", 0, 61, True, True), "Succeeded", 1),
        ("cold", ("report_end_after_deletion", 143, 61, False, False), "Failed", 1),
        ("cold", ("report_end_after_deletion", 0, 1, False, True), "Starting", 2),
        ("init", ("report_end_after_deletion", 0, 60, False, True), "Starting", 2),
        ("cold", ("report_stop_after_forced_delete", 0), "Starting", 2),
        ("cold", ("evict_slowly", 0, True), "Starting", 2),
        ("cold", ("evict_slowly", 143, True), "Starting", 2),
        ("retrying", ("end_by_itself", "failure"), "Running", 1),
    ],
    ids=str,
)
def test_promises_hold_beside_an_injected_sidecar(kind, step, phase, pods, sidecar_code):
    machine = Lifecycle()
    machine.apply(kind, "Recreate", None, loses_create=False, runs=True, sidecar_code=sidecar_code)

    getattr(machine, step[0])(*step[1:])
    machine.settle()

    machine.teardown()
    assert (machine.leader.status()["phase"], machine.api.verbs().count("create")) == (phase, pods)


NEW_LEADER = [("change_leader",), ("settle",)] * 2


@pytest.mark.parametrize(
    ("kind", "steps", "phase", "pods"),
    [
        ("cold", [], "Starting", 2),
        ("cold", [("run_check", False), ("settle",), *NEW_LEADER], "Starting", 2),
        ("init once", [("run_check", False), ("reconcile", 2, 1)], "Starting", 2),
        ("init", [], "Starting", 1),
        ("cold", [("start", False)], "Failed", 1),
        ("init once", [("start", True)], "Failed", 1),
        ("init once", [("start", True), ("reconcile", 2, 1), ("run_check", False), *NEW_LEADER], "Failed", 1),
    ],
    ids=str,
)
def test_failed_injected_init_container_gets_another_pod_only_if_nothing_of_the_sandbox_has_run(
    kind, steps, phase, pods
):
    machine = Lifecycle()
    machine.apply(kind, "Never", None, loses_create=False, runs=False, has_check=True)
    for name, *arguments in steps:
        getattr(machine, name)(*arguments)

    machine.run_check(fails=True)

    machine.teardown()
    assert (machine.leader.status()["phase"], machine.api.verbs().count("create")) == (phase, pods)
