"""The event loop of Sandberth's programs: uvloop where it exists, guarded against closing a socket twice."""

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")

try:
    import uvloop
except ImportError:  # uvloop is not available on Windows.
    new_loop = asyncio.new_event_loop
else:

    class _Loop(uvloop.Loop):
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

    new_loop = _Loop


def run(main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on a new loop, as `asyncio.run` does."""
    with asyncio.Runner(loop_factory=new_loop) as runner:
        return runner.run(main)
