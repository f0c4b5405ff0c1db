"""Runs the real command `harbor` on tasks of our own, from a wheel and in the environment of `make harbor`."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from tests.kind.framework_user import IMAGE, User
from tests.long.gvisor.node import RUNTIME_CLASS, UNDER_GVISOR
from tests.support.frameworks import frameworks_python

ENVIRONMENT = "sandberth.frameworks.harbor:SandberthEnvironment"
SOLVE = "echo 42 > /tmp/answer"
CHECK = "grep -q 42 /tmp/answer"
PREBUILT = f'docker_image = "{IMAGE}"'
SEPARATE = 'artifacts = ["/tmp/answer"]\n[verifier]\nenvironment_mode = "separate"\n'


class Harbor:
    def __init__(self, user: User) -> None:
        self.user = user

    def write_task(self, name, *, solve=SOLVE, check=CHECK, toml="", environment=PREBUILT, files=None) -> None:
        test = f"#!/bin/bash\nif {check}; then echo 1; else echo 0; fi > /logs/verifier/reward.txt\n"
        texts = {
            "task.toml": f"{toml}\n[environment]\ncpus = 0.4\nmemory_mb = 600\n{environment}\n",
            "instruction.md": "Write 42 to /tmp/answer.\n",
            "environment/.keep": "",
            "solution/solve.sh": f"#!/bin/bash\n{solve}\n",
            "tests/test.sh": test,
        }
        for path, text in (texts | (files or {})).items():
            file = self.user.folder / "tasks" / name / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)

    @contextmanager
    def start(self, *options: str) -> Iterator[subprocess.Popen[str]]:
        """Start a job that runs the solutions of all tasks. They share, unless `options` say otherwise."""
        command = ("run", "--path=tasks", f"--env={ENVIRONMENT}", "--agent=oracle", "--yes", "--quiet")
        command += ("--cpus=limit", "--memory=limit")  # Several tests run at once on three CPUs.
        runtime = ("--ek", f"runtime_class={RUNTIME_CLASS}") if UNDER_GVISOR else ()
        with self.user.start(*command, "--job-name=job", "-n", "8", *runtime, *options, program="harbor") as process:
            yield process

    def run(self, *options: str) -> str:
        with self.start(*options) as process:
            return process.communicate()[0]

    def results(self) -> dict[str, float | str]:
        """Return the valid reward of each task, or else the name of its first error."""
        results = {}
        for file in self.user.folder.glob("jobs/job/*/result.json"):
            trial = json.loads(file.read_text())
            if trial["reward_valid"]:
                results[trial["task_name"]] = trial["verifier_result"]["rewards"]["reward"]
            else:
                errors = [each["exception_info"] for each in (trial, *(trial["step_results"] or ()))]
                results[trial["task_name"]] = next(filter(None, errors))["exception_type"]
        return results


@pytest.fixture
def harbor(user: User) -> Harbor:
    offline = {"HARBOR_TELEMETRY": "0", "LITELLM_LOCAL_MODEL_COST_MAP": "True"}
    return Harbor(replace(user, python=frameworks_python("harbor"), environment=user.environment | offline))
