"""Checks that one client keeps thousands of Sandboxes alive: `python -m tests.long.scale.thousands`.

The client is a process with a member's account and a keep-alive of 200 s. The operator uses leader election, and is
restarted when it exits. Pods do not run, so there are no commands. The check fails unless:

1. no create fails, although the client's connections are refused for two seconds during its burst,
2. keep-alive costs at most 100 writes a second,
3. all Sandboxes are still Running after an outage of the API server, and
4. all are marked for deletion within their period and 200 s more, after the client is killed.

The cluster is removed at the end. Its logs are kept after a failure.
"""

import argparse
import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field

from sandberth.kube.api.client import Client
from sandberth.kube.api.kubeconfig import cluster_access
from sandberth.lab.burst.tasks import in_background
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.harness import Program, restart_control_plane
from tests.integration.support.relay import Relay
from tests.long.chaos.waiting import until
from tests.long.running import run_script
from tests.long.scale import renewals, testbed
from tests.long.scale.footprint import Footprint, warnings_by_kind
from tests.long.scale.holder import ALL_OPEN
from tests.long.scale.scale import print_result

MAX_WRITES_PER_SECOND = 100
# The default period would make the check take over an hour. With this one, 3,000 Sandboxes cost more writes a second
# than 20,000 do by default.
KEEP_ALIVE_SECONDS = 200.0
MAX_CLEANUP_DELAY_SECONDS = 200.0  # This includes the two minutes for which a new leader deletes none.
BURST_OUTAGE_SECONDS = 2.0
WRITES_PER_RENEWAL = 2  # The client patches the spec, and the operator then writes the status.
MEASURED_INTERVALS = 2
STEP_TIMEOUT_SECONDS = 600.0


class CheckFailedError(Exception):
    pass


@asynccontextmanager
async def waiting_for(what: str, seconds: float = STEP_TIMEOUT_SECONDS) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise CheckFailedError(f"timed out after {seconds:.0f} s waiting for {what}") from None


@dataclass
class KeepAliveCheck:
    """The steps of the check. A step records a miss and goes on, unless later steps would be meaningless."""

    cluster: LocalCluster
    admin: Client
    client: Program
    relay: Relay
    open_count: int
    misses: list[str] = field(default_factory=list)

    async def open_all(self) -> None:
        began = time.monotonic()
        self.client.start()
        await self._interrupt_burst()
        # The client exits at the first create that fails.
        async with waiting_for("all Sandboxes to be open"):
            await until(lambda: ALL_OPEN in self.client.log.read_text() or self._has_client_exited(), 1)
        self._require_client()
        print_result(f"{self.open_count:,} Sandboxes until all are open", f"{time.monotonic() - began:.0f} s")

    async def _interrupt_burst(self) -> None:
        async with waiting_for("the first Sandbox"):
            while not await renewals.has_sandbox_been_created(self.admin):
                self._require_client()
                await asyncio.sleep(0.1)
        await asyncio.to_thread(self.relay.refuse_for, BURST_OUTAGE_SECONDS)
        created = len(await renewals.take_snapshot(self.admin))
        print_result(f"created by the end of an outage of {BURST_OUTAGE_SECONDS:.0f} s", f"{created:,}")
        if created == self.open_count:
            self.misses.append("the burst was over before its outage")

    async def check_cost(self) -> None:
        # A Sandbox's first renewal comes early, so only the later ones show the interval.
        async with waiting_for("two renewals of every Sandbox"):
            opened = await renewals.take_snapshot(self.admin)
            first = await renewals.wait_until_renewed(self.admin, opened)
            second = await renewals.wait_until_renewed(self.admin, first)
        if len(second) != self.open_count:
            raise CheckFailedError(f"only {len(second):,} Sandboxes are left before the outage")
        interval_seconds = renewals.median_interval_seconds(first, second)
        min_interval_seconds = self.open_count * WRITES_PER_RENEWAL / MAX_WRITES_PER_SECOND
        print_result("interval of the renewals, p50", f"{interval_seconds:.0f} s")
        if interval_seconds < min_interval_seconds:
            self.misses.append(f"the interval of the renewals is below {min_interval_seconds:.0f} s")

        window_seconds = MEASURED_INTERVALS * interval_seconds
        rates = await renewals.measure_writes(self.cluster, window_seconds)
        writes_per_second = sum(rates)
        parts = f"{rates.spec_per_second:.1f} of the spec, {rates.status_per_second:.1f} of the status"
        print_result(f"writes a second, over {window_seconds:.0f} s", f"{writes_per_second:.1f} ({parts})")
        if writes_per_second > MAX_WRITES_PER_SECOND:
            self.misses.append(f"keep-alive costs more than {MAX_WRITES_PER_SECOND} writes a second")

    async def check_outage(self, seconds: float) -> None:
        await asyncio.to_thread(self.cluster.stop_program, "kube-apiserver", crash=True)
        await asyncio.sleep(seconds)
        await asyncio.to_thread(restart_control_plane, self.cluster)
        began = time.monotonic()
        async with waiting_for("a renewal of every Sandbox after the outage"):
            after_outage = await renewals.take_snapshot(self.admin)
            renewed = await renewals.wait_until_renewed(self.admin, after_outage)
        self._require_client()
        running = sum(each.phase == "Running" for each in renewed.values())
        print_result(f"after an outage of {seconds:.0f} s, until all are renewed", f"{time.monotonic() - began:.0f} s")
        print_result("still there, and Running", f"{len(renewed):,} and {running:,} of {self.open_count:,}")
        if running != self.open_count:
            self.misses.append(f"the outage cost {self.open_count - running:,} running Sandboxes")

    async def check_cleanup(self, max_seconds: float) -> None:
        self._require_client()
        self.client.kill()
        began = time.monotonic()
        async with waiting_for("the killed client's Sandboxes to be deleted", max_seconds):
            while await renewals.take_snapshot(self.admin):  # noqa: ASYNC110 - Nothing here watches Sandboxes.
                await asyncio.sleep(renewals.POLL_SECONDS)
        print_result("client killed, until all are marked for deletion", f"{time.monotonic() - began:.0f} s")

    def _has_client_exited(self) -> bool:
        return self.client.process.poll() is not None

    def _require_client(self) -> None:
        if self._has_client_exited():
            raise CheckFailedError(f"the client has exited; see {self.client.log}")


async def run_check(
    cluster: LocalCluster, open_count: int, keep_alive_seconds: float, outage_seconds: float, cleanup: ExitStack
) -> None:
    """Run all steps and print their figures. Raises CheckFailedError."""
    operator = testbed.electing_operator(cluster)
    client, relay = testbed.member_client(cluster, open_count, keep_alive_seconds, cleanup)
    footprints = {"operator": Footprint(operator.program), "client": Footprint(client)}
    samplers = [each.run() for each in footprints.values()]

    def print_footprints(when: str) -> None:
        for name, footprint in footprints.items():
            print_result(f"{name}, {when}", str(footprint))

    try:
        async with Client(cluster_access(cluster.kubeconfig)) as admin, in_background(operator.run(), *samplers):
            check = KeepAliveCheck(cluster, admin, client, relay, open_count)
            await check.open_all()
            await check.check_cost()
            print_footprints("in the steady state")
            await check.check_outage(outage_seconds)
            print_footprints("after the outage")
            await check.check_cleanup(keep_alive_seconds + MAX_CLEANUP_DELAY_SECONDS)
    finally:
        operator.end()
        if client.process is not None:
            client.kill()
            print_warnings(client)
        print_result("restarts of the operator", str(len(operator.exits)))
    if check.misses:
        raise CheckFailedError("; ".join(check.misses))


def print_warnings(client: Program) -> None:
    warnings = warnings_by_kind(client.log)
    print_result("warnings of the client", f"{warnings.total():,}")
    for kind, count in warnings.most_common():
        print(f"{count:>8,}  {kind}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sandboxes", type=int, default=3000, help="how many the client opens")
    parser.add_argument("--keep-alive-seconds", type=float, default=KEEP_ALIVE_SECONDS)
    parser.add_argument("--outage-seconds", type=float, default=180)
    given = parser.parse_args()
    try:
        with ExitStack() as cleanup:
            cluster = testbed.start_cluster(given.sandboxes, cleanup)
            asyncio.run(run_check(cluster, given.sandboxes, given.keep_alive_seconds, given.outage_seconds, cleanup))
    except CheckFailedError as error:
        print(f"FAILED: {error}\nThe logs are in {cluster.directory / 'logs'}")
        return 1
    print("passed")
    return 0


if __name__ == "__main__":
    run_script(main)
