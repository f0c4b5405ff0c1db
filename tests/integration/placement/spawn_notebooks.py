"""Starts three users' Pods with KubeSpawner, without a hub. Runs in the environment of `make kubespawner`."""

import asyncio
import json
import sys
from types import SimpleNamespace

from jupyterhub.objects import Hub
from kubespawner import KubeSpawner
from traitlets.config import Config


async def main(settings: dict[str, object]) -> None:
    config = Config({"KubeSpawner": settings})
    users = [SimpleNamespace(name=name, escaped_name=name, id=name, url=f"/user/{name}/") for name in "abc"]
    spawners = [KubeSpawner(config=config, user=user, hub=Hub()) for user in users]
    await asyncio.gather(*(spawner.start() for spawner in spawners))


if __name__ == "__main__":
    asyncio.run(main(json.loads(sys.argv[1])))
