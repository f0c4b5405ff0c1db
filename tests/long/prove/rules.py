"""Defines the moves of a random schedule. Each is a method without arguments that makes its choices through `below`.

A seeded loop and Hypothesis, which can shrink its choices, thus share the same moves. A move that is not possible
at the moment does nothing.
"""

from dataclasses import replace

from sandberth.core.accounting.modes import AccountingMode
from tests.long.prove.checks import InvariantError, check, check_settled, check_sums, ledger_state
from tests.long.prove.creating import Creating
from tests.long.prove.simulated_cluster import REQUESTS, SIZES, Pod, Request
from tests.long.prove.simulated_operator import SandboxState


class Schedule(Creating):
    # --- Pod events ---

    def delete(self) -> None:
        """The operator deletes the Pod that its cache shows."""
        sandbox = self.pick(
            [
                sandbox
                for sandbox in self.sandboxes
                if self.operator.pod_of(sandbox) is not None and sandbox.sending is None
            ]
        )
        if sandbox is None or sandbox.attempt is not None:
            return
        pod = self.operator.reconcile(sandbox)
        if pod is not None and pod.attempt_id is not None:
            self.stray.append(Request("delete", pod.name, pod_uid=pod.uid, attempt_id=pod.attempt_id))

    def bind(self) -> None:
        """kube-scheduler binds a Pod to the node that it is pinned to, or somebody binds it to another."""
        pod = self.pick(self.cluster.unbound())
        if pod is not None:
            self.cluster.bind(pod, self._machine().name if self.chance(4) else pod.node_name)

    def claim(self) -> None:
        """A Sandbox takes a Pod as if it were a warm one, perhaps before its create is answered."""
        if (pod := self._pod_in_first_hands()) is not None:
            self.cluster.change_hands(pod, f"claimer{self.cluster.next()}")

    def orphan(self) -> None:
        """A Pod loses its owner, as with `kubectl delete --cascade=orphan`."""
        if (pod := self._pod_in_first_hands()) is not None:
            self.cluster.change_hands(pod, None)

    def _pod_in_first_hands(self) -> Pod | None:
        live = [pod for pod in self.cluster.pods.values() if pod.bound and not pod.terminal]
        return self.pick([pod for pod in live if pod.attempt_id is not None and pod.former_attempt_id is None])

    def delete_from_outside(self) -> None:
        pod = self._any_pod()
        if pod is not None and not pod.deleting:
            self.cluster.delete(pod)

    def sync(self) -> None:
        """A kubelet starts, resizes and stops containers to match its Pods."""
        self.cluster.sync(self._machine())

    def exit(self) -> None:
        pod = self._any_pod()
        if pod is not None and not pod.terminal:
            self.cluster.machines[pod.node_name].running.pop(pod.uid, None)
            pod.phase = "Failed"
            self.cluster.changed(pod)

    def collect(self) -> None:
        pod = self.pick([pod for pod in self.cluster.pods.values() if pod.terminal])
        if pod is not None:
            self.cluster.remove(pod)

    def force_delete(self) -> None:
        """A Pod is force-deleted, and its containers keep running."""
        pod = self._any_pod()
        if pod is not None:
            self.cluster.remove(pod)

    def zombie_dies(self) -> None:
        machine = self._machine()
        uid = self.pick(self.cluster.zombies(machine))
        if uid is not None:
            del machine.running[uid]

    def resize(self) -> None:
        pod = self._any_pod()
        if pod is not None and not pod.terminal:
            pod.size = SIZES[self.size()]
            self.cluster.changed(pod)

    def add_foreign_pod(self) -> None:
        """A Pod that belongs to no Sandbox is bound to a node. Sometimes it has the same name as a Sandbox."""
        name = self.sandboxes[0].name if self.chance(4) else f"other-{self.cluster.next()}"
        if name not in self.cluster.pods:
            self.cluster.add(name, None, None, self._machine().name, SIZES[self.size()], expected=False)

    # --- Node reports ---

    def snapshot(self) -> None:
        """A node takes the snapshot for a report, which a later move delivers."""
        machine = self._machine()
        if machine.present:
            self.cluster.reports_in_transit.append(self.cluster.snapshot(machine, complete=not self.chance(6)))

    def report(self) -> None:
        """A random pending node report reaches the operator, and may be delivered again later."""
        reports_in_transit = self.cluster.reports_in_transit
        if not reports_in_transit:
            return
        index = self.below(len(reports_in_transit))
        message = reports_in_transit[index] if self.chance(4) else reports_in_transit.pop(index)
        known = self.operator.knowledge
        newest = known.newest.get(message.report.node_uid)
        if newest and message.order[0] < newest[0][0] and message.report.history not in known.histories:
            # Once a NodeCapacity is deleted and recreated, the operator's cache drops late events of the old object.
            return
        if not self.operator.report(message, self.sandboxes):
            raise InvariantError("I5", f"{message.report} was taken or dropped wrongly")

    def lose_report(self) -> None:
        if self.cluster.reports_in_transit:
            self.cluster.reports_in_transit.pop(self.below(len(self.cluster.reports_in_transit)))

    def restart_reporter(self) -> None:
        self.cluster.restart_reporter(self._machine())

    def new_capacity(self) -> None:
        self.cluster.new_history(self._machine())

    # --- Node events ---

    def remove_node(self) -> None:
        machine = self._machine()
        if machine.present:
            self.cluster.remove_node(machine)

    def recreate_node(self) -> None:
        machine = self.pick([machine for machine in self.cluster.machines.values() if not machine.present])
        if machine is not None:
            self.cluster.recreate_node(machine, wiped=self.chance(2))

    def node_events(self) -> None:
        """The operator receives a Node event. It may see a recreated Node before the old one's deletion."""
        news = self.cluster.node_events
        if news:
            name, uid = news.pop(0)
            if uid is None and news and news[0][0] == name and self.chance(2):
                name, uid = news.pop(0)
            self.operator.node_is(name, uid)

    def collect_orphans(self) -> None:
        for pod in list(self.cluster.pods.values()):
            if not self.cluster.machines[pod.node_name].present:
                self.cluster.remove(pod)

    # --- Operator events ---

    def restart(self) -> None:
        """The operator restarts, forgets its unanswered requests, and rebuilds the ledger from lists alone (I9)."""
        old = self.operator
        self.operator = self.operator_type()
        self.restarts += 1
        for sandbox in self.sandboxes:
            if sandbox.request is not None and sandbox.request.kind == "create" and not sandbox.request.executed:
                self.stray.append(sandbox.request)
        for request in self.stray:
            request.abandoned = True
        old.stop(self.sandboxes)
        self._first_lists()
        newest = {uid: order for uid, (order, _) in old.knowledge.newest.items()}
        for message in list(self.cluster.reports_in_transit):
            if message.order[0] < newest.get(message.report.node_uid, (0, 0, 0))[0]:
                self.cluster.reports_in_transit.remove(message)
        for order, report in old.knowledge.newest.values():
            if self.operator.knowledge.is_newer(order, report):
                self.operator.fleet.accept_report(report, self.operator.now_s)
                self.operator.knowledge.reported(order, report, self.operator.held(self.sandboxes))

    def flip(self) -> None:
        """Read the totals of every accounting mode, as after a flag change. Reading must not change the ledger (I8)."""
        before = ledger_state(self.operator.ledger)
        for account in self.operator.ledger.accounts():
            for mode in AccountingMode:
                account.accounted(mode, self.operator.now_s)
        if ledger_state(self.operator.ledger) != before:
            raise InvariantError("I8", "reading an accounting mode changed the ledger")

    def round_trip(self) -> None:
        """A Pod is created and ends between two node reports, which must leave every total unchanged (invariant I6)."""
        operator = self.operator
        name = self.pick(list(operator.knowledge.nodes))
        if name is None:
            return
        account = operator.ledger.account(operator.knowledge.nodes[name])
        before = [account.held, account.reconciled, replace(account.optimistic), account.optimistic.creates_in_progress]
        size = SIZES[self.size()]
        attempt_id = f"t{self.cluster.next()}.1"
        operator.ledger.reserve(attempt_id, account.node_uid, size, REQUESTS[size])
        ours = Pod(f"pod-of-{attempt_id}", attempt_id, attempt_id, attempt_id, name, size, 1 << 60, expected=True)
        operator.run_short_lived_pod(ours.facts(), self.below(3))
        after = [account.held, account.reconciled, replace(account.optimistic), account.optimistic.creates_in_progress]
        if before != after:
            raise InvariantError("I6", f"{name} was {before} and is {after}")
        account.reconciliation.tombstones.pop(attempt_id, None)

    # --- Invariant checks ---

    def check(self) -> None:
        check(self.cluster, self.operator, self.sandboxes)

    def check_sums(self) -> None:
        check_sums(self.operator)

    def settle(self) -> None:
        """Deliver all pending events, let every zombie end or be detected, and check the final state (I7)."""
        self._finish_creates()
        self._finish_nodes()
        self.drain_watch()
        while self.cluster.reports_in_transit and self.chance(4):
            self.report()
        self.cluster.reports_in_transit.clear()
        self.check()
        with_zombies = self.cluster.kubelet_reports and self.chance(2)
        for machine in self.cluster.machines.values():
            for uid in self.cluster.zombies(machine):
                if not with_zombies or not self.cluster.is_unique_attempt(machine.running[uid][0]):
                    del machine.running[uid]
            for _ in range(4):
                if not self.operator.report(self.cluster.snapshot(machine), self.sandboxes):
                    raise InvariantError("I5", "a fresh report was not taken")
                self.check()
        check_settled(self.cluster, self.operator)

    def _finish_creates(self) -> None:
        for request in list(self.stray):
            self._execute(request)
        for _ in range(1_000):
            busy = [sandbox for sandbox in self.sandboxes if sandbox.attempt is not None]
            if not busy:
                return
            self._finish_one(busy[0])
            self.check()
        raise InvariantError("I7", "a create is never answered")

    def _finish_nodes(self) -> None:
        while self.cluster.node_events:
            self.node_events()
        for machine in self.cluster.machines.values():
            if not machine.present:
                self.cluster.recreate_node(machine, wiped=True)
                self.node_events()
        for pod in self.cluster.unbound():
            self.cluster.bind(pod, pod.node_name)
        for machine in self.cluster.machines.values():
            self.cluster.sync(machine)

    def _finish_one(self, sandbox: SandboxState) -> None:
        if sandbox.request is None:
            self._reconcile(sandbox)
        elif not sandbox.request.executed:
            self._execute(sandbox.request)
        else:
            self._answer(sandbox, sandbox.request)


WEIGHTS: dict[str, int] = {
    "start": 12,
    "execute": 14,
    "refuse": 2,
    "answer": 12,
    "answer_again": 2,
    "time_out": 4,
    "reconcile": 8,
    "watch": 16,
    "drain_watch": 2,
    "relist": 3,
    "bind": 6,
    "delete": 5,
    "claim": 2,
    "orphan": 1,
    "delete_from_outside": 2,
    "sync": 8,
    "exit": 3,
    "collect": 3,
    "force_delete": 2,
    "zombie_dies": 2,
    "resize": 2,
    "add_foreign_pod": 2,
    "snapshot": 9,
    "report": 9,
    "lose_report": 1,
    "restart_reporter": 1,
    "new_capacity": 1,
    "remove_node": 1,
    "recreate_node": 1,
    "node_events": 2,
    "collect_orphans": 1,
    "restart": 1,
    "flip": 1,
    "round_trip": 1,
}
