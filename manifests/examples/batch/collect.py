"""Saves the status, log and patch of each finished agent in results/. It is safe to run again, and at any time."""

import base64
import json
import re
import sys
from pathlib import Path

from sandberth import Client, SandberthError, Sandbox, SandboxNotFound, SandboxNotRunning

RESULTS = Path("results")
PATCH = re.compile(r"\n<patch>([A-Za-z0-9+/=]*)</patch>\n\Z")


def collect(agent: Sandbox) -> str:
    finished = agent.status.condition("Finished")
    if finished is None:
        return "has not finished"
    outcome = f"{agent.status.phase} ({finished.message})"
    (RESULTS / f"{agent.name}.json").write_text(json.dumps(agent.manifest["status"]))
    try:
        log = agent.logs()
    except SandboxNotFound, SandboxNotRunning:  # Its Pod is gone, or its program never started.
        return f"{outcome}, no log"
    (RESULTS / f"{agent.name}.log").write_text(log, encoding="utf-8")
    patch = PATCH.search(log)
    if patch is None:
        return f"{outcome}, no patch"
    (RESULTS / f"{agent.name}.patch").write_bytes(base64.b64decode(patch[1]))
    return outcome


RESULTS.mkdir(exist_ok=True)
has_failed = False
with Client() as client:
    for agent in client.list(labels={"batch": "nightly"}):
        try:
            print(f"{agent.name}: {collect(agent)}")
        except (SandberthError, ValueError) as error:  # Its node may be unreachable. The others still have results.
            print(f"{agent.name}: {error}", file=sys.stderr)
            has_failed = True
sys.exit(has_failed)
