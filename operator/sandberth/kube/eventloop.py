"""Runs Sandberth's programs on uvloop if it is installed, with a workaround that avoids closing a socket twice."""

import asyncio
from collections.abc import Coroutine
from typing import Any

try:
    import uvloop
except ImportError:  # uvloop is not available on Windows.
    new_loop = asyncio.new_event_loop
else:

    class _Loop(uvloop.Loop):
        """If a server resets a new TLS connection, uvloop closes the descriptor but leaves it in the socket object.

        The garbage collector would close that descriptor number again, when another connection may be using it.
        """

        async def create_connection(self, *arguments: Any, **options: Any) -> Any:
            """Connect. On failure, detach the given socket from its descriptor, which the transport has closed."""
            try:
                return await super().create_connection(*arguments, **options)
            except OSError, asyncio.CancelledError:
                if options.get("sock") is not None:
                    options["sock"].detach()
                raise

    new_loop = _Loop


def run[T](main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on a new loop, as `asyncio.run` does."""
    with asyncio.Runner(loop_factory=new_loop) as runner:
        return runner.run(main)
