"""Shares the replica's CPU among Sandboxes. While one step runs, all the others wait.

So each step whose cost a Sandbox or its host can choose has a bound on its input. If it can still take milliseconds,
and many can be due at once, it also runs under the Sandbox's `Meter`:

    step                            bound                                        how many run in a row
    answer a lookup                 one name, in linear time                     200 a second, then one in a round
    accept or refuse a connection   fixed cost                                   64 in a round
    read a ClientHello              32 KiB                                       metered
    read, check and write a head    64 KiB, 200 lines, 127 blanks in a row       metered
    read a body or its chunks       32 KiB at a time                             metered
    write our own DNS query         one name, in linear time                     once for each response
    read its response               4 KiB, one question, 20 records              metered
    check and dial the addresses    those of 20 records, of which 4 are dialled  once for each response or head
    read the head of an answer      4 KiB, 40 lines, 5 heads for a request       in the relay's turn
    relay bytes                     128 KiB                                      one stream in a round
    apply a changed list            2,048 names                                  once for each change
"""

import asyncio
import time

_TURN_SECONDS = 0.005
# The read that leads to a step, and the event loop, take far longer than a small step itself.
_STEP_OVERHEAD_SECONDS = 0.0001
_WAIT_FACTOR = 3  # Together, the Sandboxes that need more than one turn get a third of the time.


class Meter:
    """Counts the time of one Sandbox's steps. Run each in `async with`, and await nothing inside.

    A Sandbox gets one short turn in each second at once. For each further turn it passes a gate that all share, which
    then stays shut in proportion to the work that it has caused.

    On a busy node, a step may wait long for the CPU. That ends the turn, or forty turns could take all that the replica
    gets. But it does not keep the gate shut, because the Sandbox has caused no work meanwhile.
    """

    def __init__(self, gate: asyncio.Lock) -> None:
        self._gate = gate
        self._queue = asyncio.Lock()  # A Sandbox has one place at the gate, however many connections it has.
        self._start_turn()

    async def __aenter__(self) -> None:
        async with self._queue:  # Once steps wait here, one passes in each round. That slows a flood of connections.
            if self._elapsed_seconds > _TURN_SECONDS:
                await self._gate.acquire()
                asyncio.get_running_loop().call_later(_WAIT_FACTOR * self._cpu_seconds, self._gate.release)
                self._start_turn()
        self._began = time.perf_counter()
        self._cpu_began = time.thread_time()

    async def __aexit__(self, *_: object) -> None:
        self._cpu_seconds += time.thread_time() - self._cpu_began
        self._elapsed_seconds += time.perf_counter() - self._began + _STEP_OVERHEAD_SECONDS

    def start_second(self) -> None:
        # If an overrun were forgiven too, fifty Sandboxes with one step of 20 ms a second would take all the time.
        if self._elapsed_seconds <= _TURN_SECONDS:
            self._start_turn()

    def _start_turn(self) -> None:
        self._elapsed_seconds = 0.0
        self._cpu_seconds = 0.0
