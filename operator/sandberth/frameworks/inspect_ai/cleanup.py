"""What `inspect sandbox cleanup` does. Without a name, it deletes only the Sandboxes of processes that have ended."""

import asyncio

from sandberth.client import AsyncClient, AsyncSandbox
from sandberth.frameworks.inspect_ai.framework import INSPECT, ORIGIN_LABEL, PROCESS_LABEL, origin
from sandberth.frameworks.inspect_ai.processes import ProcessState, process_label, state_of


def owner_labels() -> dict[str, str]:
    """Return the labels that tell a later cleanup who has started a Sandbox."""
    return {ORIGIN_LABEL: origin(), PROCESS_LABEL: process_label()}


async def delete_by_name(client: AsyncClient, name: str) -> bool:
    """Delete one of Inspect's Sandboxes, whoever uses it. Return whether it existed."""
    found = [each for each in await client.list(labels=INSPECT.task_key) if each.name == name]
    await asyncio.gather(*(each.delete() for each in found))
    return bool(found)


async def delete_leftovers(client: AsyncClient) -> list[str]:
    """Delete what this user's ended processes have left or kept. Return the lines of a report."""
    by_state: dict[ProcessState, list[AsyncSandbox]] = {state: [] for state in ProcessState}
    for sandbox in await client.list(labels=INSPECT.task_key):
        is_own = _label(sandbox, ORIGIN_LABEL) == origin()
        state = state_of(_label(sandbox, PROCESS_LABEL)) if is_own else ProcessState.UNKNOWN
        by_state[state].append(sandbox)
    ended = by_state[ProcessState.ENDED]
    await asyncio.gather(*(each.delete() for each in ended))
    lines = [f"Deleted {len(ended)} of Inspect's Sandboxes in namespace {client.namespace}"]
    if running := by_state[ProcessState.RUNNING]:
        lines.append(f"Spared {len(running)} of processes that still run on this machine. To delete one, add its name")
    if unknown := by_state[ProcessState.UNKNOWN]:
        lines.append(
            f"Left {len(unknown)} of other users, machines or containers, or from before a reboot, which may be in "
            f"use. To delete them: kubectl delete sandboxes --namespace {client.namespace} "
            f"--selector {_selector_without(running)}"
        )
    return lines


def _selector_without(spared: list[AsyncSandbox]) -> str:
    """Return a selector for Inspect's Sandboxes that leaves out the processes of these."""
    processes = sorted({_label(each, PROCESS_LABEL) for each in spared})
    if not processes:
        return INSPECT.task_key
    return f'"{INSPECT.task_key},{PROCESS_LABEL} notin ({",".join(processes)})"'


def _label(sandbox: AsyncSandbox, key: str) -> str:
    return str(sandbox.manifest["metadata"]["labels"].get(key, ""))
