import asyncio
from types import SimpleNamespace

from sandberth.client.commands.process import AsyncProcess
from sandberth.client.commands.state import ProcessState


def test_result_of_a_process_can_be_assigned():
    process = AsyncProcess(SimpleNamespace(state=ProcessState(("true",)), input=None))

    process.exit_code = 137
    process.out_of_memory = "node"

    assert asyncio.run(process.wait()) == 137
    assert process.out_of_memory == "node"
