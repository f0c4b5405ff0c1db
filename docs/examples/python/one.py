"""One Sandbox for the length of a block: a command, its output, its input, and a file of your own to run."""

import os

from sandberth import Client

IMAGE = os.environ.get("SANDBOX_IMAGE", "python:3.12-slim")

PROGRAM = """
import sys
numbers = [int(line) for line in sys.stdin]
print(f"{len(numbers)} numbers, {sum(numbers)} in all")
"""

with Client() as client, client.open(IMAGE, cpu="100m", memory="64Mi") as sandbox:
    print("on", sandbox.node)

    result = sandbox.exec(["python3", "-c", "print(6 * 7)"])
    print("answer", result.exit_code, result.stdout.strip())

    sandbox.files.write("/tmp/program.py", PROGRAM)
    result = sandbox.exec(["python3", "/tmp/program.py"], stdin="1\n2\n39\n", check=True)
    print(result.stdout.strip())

    name = sandbox.name

with Client() as client:
    print("left", [each.name for each in client.list() if each.name == name])
