"""The event loop of Sandberth's programs: uvloop, guarded against closing a socket twice."""

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

import uvloop

T = TypeVar("T")


class Loop(uvloop.Loop):
    """If a server resets a new TLS connection, uvloop closes the descriptor but leaves it in the socket object.

    The garbage collector would close that number again, when it may belong to a watch.
    """

    async def create_connection(self, *arguments: Any, **options: Any) -> Any:
        """Connect. After a failure the given socket has no descriptor, because the transport closes it."""
        try:
            return await super().create_connection(*arguments, **options)
        except (OSError, asyncio.CancelledError):
            if options.get("sock") is not None:
                options["sock"].detach()
            raise


def run(main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on a new Loop, as `asyncio.run` does."""
    return uvloop.run(main, loop_factory=Loop)
