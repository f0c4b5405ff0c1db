"""Tests that a namespace whose admission webhook fails holds no capacity."""

import asyncio

from sandberth.kube.api.errors import ApiError
from sandberth.kube.names import PlacedReason
from tests.unit.control.sandboxes.conditions import placed_reason
from tests.unit.fake_api import LOST_RESPONSE, Harness

WEBHOOK_FAILS = ApiError(500, "InternalError", 'Internal error occurred: failed calling webhook "a.example": EOF')


async def test_create_that_a_webhook_fails_frees_its_capacity_unless_an_earlier_try_made_the_pod():
    harness = Harness()
    harness.api.refusals = [WEBHOOK_FAILS, LOST_RESPONSE, WEBHOOK_FAILS]

    await harness.step(harness.apply("refused"))
    await harness.step(harness.apply("created"), times=2)

    assert placed_reason(harness, "refused") == PlacedReason.REFUSED_BY_POLICY
    assert placed_reason(harness, "created") == PlacedReason.PLACED
    assert [account.held_cpu for account in harness.state.ledger.accounts()] == [1000]


async def test_namespace_whose_webhook_fails_reserves_nothing_until_a_dry_run_passes():
    harness = Harness()
    harness.api.creates.adjust("team", 10, webhook_failure="failed calling webhook")
    harness.api.refusals = [WEBHOOK_FAILS]

    await harness.step(harness.apply())
    assert (harness.api.verbs(), placed_reason(harness)) == (["dry run", "status"], PlacedReason.REFUSED_BY_POLICY)
    harness.now_s += 2
    await harness.step("uid-box")

    assert harness.api.verbs()[2:4] == ["dry run", "create"]


async def test_sandboxes_do_not_queue_up_behind_a_dry_run_that_hangs():
    harness = Harness()
    harness.api.creates.adjust("team", 10, webhook_failure="failed calling webhook")
    asked = asyncio.Event()

    async def hang(_):
        asked.set()
        await asyncio.Event().wait()

    harness.api.dry_run_pod = hang
    hanging = asyncio.create_task(harness.step(harness.apply("first")))
    await asked.wait()

    await asyncio.wait_for(harness.step(harness.apply("second")), 30)

    assert placed_reason(harness, "second") == PlacedReason.REFUSED_BY_POLICY
    hanging.cancel()
