"""Many Sandboxes, four at a time. A terminal shows a progress bar."""

import os
from collections import Counter

from sandberth import Client, Sandbox

IMAGE = os.environ.get("SANDBOX_IMAGE", "python:3.12-slim")
COUNT = int(os.environ.get("SANDBOX_COUNT", "8"))


def solve(sandbox: Sandbox, number: int) -> tuple[str, int]:
    """Return the node that a Sandbox is on, and what a program there printed."""
    result = sandbox.exec(["python3", "-c", f"print({number} ** 2)"], check=True)
    return sandbox.node or "", int(result.stdout)


with Client() as client:
    solved = client.map(solve, range(COUNT), IMAGE, limit=4, cpu="100m", memory="32Mi", labels={"example": "many"})
    left = client.list(labels={"example": "many"})

print("squares", [square for _, square in solved])
print("nodes", sum(Counter(node for node, _ in solved).values()), "left", len(left))
