"""Inspect tasks that were written for Docker. They use the compose.yaml of this folder."""

import json
from pathlib import Path

from inspect_ai import Task, task
from inspect_ai.dataset import Sample
from inspect_ai.scorer import includes
from inspect_ai.solver import generate, use_tools
from inspect_ai.tool import bash
from scripted import shell_model

REPORT = (
    'echo "$((NUMBER * $(cat /tmp/factor))) $(cat /tmp/setup /tmp/started | xargs) $(whoami) $PWD $LITERAL $HOSTNAME"'
)
ODD_IDS = ["ü/β: #1", "x" * 300, "-", "日本語"]


def a_task(command, samples):
    solver = [use_tools(bash(timeout=200)), generate()]
    return Task(samples, solver=solver, scorer=includes(), model=shell_model(command), sandbox="docker")


@task
def report():
    """Twenty samples. Every fifth has a wrong target, so that a scorer that accepts everything is detected."""
    return a_task(
        REPORT,
        [
            Sample(
                "Report.",
                id=ODD_IDS[number] if number < len(ODD_IDS) else number,
                target=f"{number * 7} set-up nobody /srv/work nobody /srv/work $(NUMBER) costs $$5"
                if number % 5
                else "?",
                metadata={"number": number},
                files={"/tmp/factor": "7"},
                setup="echo set-up > /tmp/setup",
            )
            for number in range(20)
        ],
    )


@task
def sleep(seconds=200, unplaced=False):
    """Two samples that leave a file and then wait. With `unplaced`, no node fits a third."""
    samples = [Sample("Wait.", id=each, metadata={"number": 1}) for each in ODD_IDS[:2]]
    if unplaced:
        samples.append(Sample("Wait.", id="unplaced", metadata={"number": 1, "architecture": "nonesuch"}))
    return a_task(f"touch /tmp/sleeping; sleep {seconds}", samples)


@task
def gated():
    """Four samples that answer once they find the file /tmp/go. The first has a wrong target."""
    samples = [Sample("Wait.", target=f"={number * 7 or '?'}=", metadata={"number": number}) for number in range(4)]
    return a_task('touch /tmp/sleeping; until [ -e /tmp/go ]; do sleep 1; done; echo "=$((NUMBER * 7))="', samples)


@task
def from_file():
    """One sample, whose command and target the test has written to case.json."""
    case = json.loads(Path("case.json").read_text())
    return a_task(case["command"], [Sample("Run.", target=case["target"])])
