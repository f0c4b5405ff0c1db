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
    status_file = RESULTS / f"{agent.name}.json"
    if status_file.exists():  # Its node may have dropped the log since.
        return "was collected earlier"
    saved = save_output(agent)
    status_file.write_text(json.dumps(agent.manifest["status"]))
    return f"{agent.status.phase} ({finished.message}), {saved}"


def save_output(agent: Sandbox) -> str:
    try:
        log = agent.logs()
    except SandboxNotFound, SandboxNotRunning:  # Its Pod is gone, or its program never started.
        return "no log"
    (RESULTS / f"{agent.name}.log").write_text(log, encoding="utf-8")
    patch = PATCH.search(log)
    if patch is None:
        return "a log but no patch"
    (RESULTS / f"{agent.name}.patch").write_bytes(base64.b64decode(patch[1]))
    return "a log and a patch"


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
