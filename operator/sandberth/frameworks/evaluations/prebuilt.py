"""Finds the ENTRYPOINT and HEALTHCHECK of an image that was not built here, which Kubernetes does not tell.

As under Docker, a local copy of the image comes before the registry. Nothing is pulled, because the images of one
evaluation can take terabytes.
"""

import asyncio
from collections import defaultdict

from sandberth.frameworks.evaluations.engine import BuildError, Engine, find_engine
from sandberth.frameworks.evaluations.plan import Image
from sandberth.kube.api import clock

_LOOKUPS_AT_ONCE = 8
_ANSWER_SECONDS = 30.0


class PrebuiltImages:
    """Looks each image up once, so that all samples of a run start in the same way."""

    def __init__(self) -> None:
        self._slots = asyncio.Semaphore(_LOOKUPS_AT_ONCE)
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._results: dict[str, Image | None] = {}

    async def find(self, name: str) -> Image | None:
        """Return None if this machine cannot read the image. The nodes may still be able to pull it."""
        async with self._locks[name]:
            if name not in self._results:
                try:
                    async with self._slots, clock.ticking_timeout(_ANSWER_SECONDS):
                        self._results[name] = await _look_up(name)
                except BuildError, OSError, TimeoutError, ValueError:
                    self._results[name] = None
        return self._results[name]


async def _look_up(name: str) -> Image | None:
    program = find_engine()
    looks_like_option = name.startswith("-")
    if program is None or looks_like_option:
        return None
    engine = Engine(program)
    try:
        return await engine.local_image(name)
    except BuildError:
        variants = await engine.remote_images(name)
    # The node is not chosen yet, so all platforms must agree.
    return variants.pop() if len(variants) == 1 else None
