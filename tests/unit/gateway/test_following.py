"""A replica outlives its operator."""

import asyncio
import socket

from sandberth.gateway import sockets
from sandberth.gateway.callers import Callers
from sandberth.gateway.following import Follower
from sandberth.kube import eventloop
from sandberth.kube.gatewayfeed import Update, line_of


def test_replica_dials_again_if_the_operator_dies_while_an_update_is_applied():
    async def scenario():
        loop = asyncio.get_running_loop()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.setblocking(False)

            class SlowCallers(Callers):
                async def apply(self, *_, **__):
                    sockets.discard_on_close(link)
                    link.close()
                    await asyncio.sleep(0.05)

            async with asyncio.timeout(60), asyncio.TaskGroup() as group:
                following = group.create_task(
                    Follower(SlowCallers(), has_crashed=False).follow(*listener.getsockname())
                )
                link, _ = await loop.sock_accept(listener)
                await loop.sock_recv(link, 1)
                link.send(line_of(Update({})))
                second, _ = await loop.sock_accept(listener)
                with second:
                    assert await loop.sock_recv(second, 1) == b"{"
                following.cancel()

    eventloop.run(scenario())  # Only the real loop raises at a write to a closed transport.
