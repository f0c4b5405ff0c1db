"""Memory that a burst needed goes back to the system when it is over."""

import asyncio
import ctypes
from collections.abc import Callable

_PAUSE_SECONDS = 60.0


def trimmer() -> Callable[[int], int] | None:
    """Return glibc's `malloc_trim`, None where the C library has no such thing."""
    trim: Callable[[int], int] | None = getattr(ctypes.CDLL(None), "malloc_trim", None)
    return trim


async def give_back() -> None:
    """Once a minute return to the system what was freed between what is still used; glibc does not by itself."""
    trim = trimmer()
    while trim is not None:
        await asyncio.sleep(_PAUSE_SECONDS)
        await asyncio.to_thread(trim, 0)  # the call lets the event loop run meanwhile
