"""Reads the Events that the operator has recorded."""

from unittest.mock import AsyncMock


async def posted_events(state):
    """Send the pending Events, and return their bodies."""
    api = AsyncMock()
    await state.events.post(api, state.metrics, state.now_s())
    return [call.args[1] for call in api.create_event.await_args_list]
