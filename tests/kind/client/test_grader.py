"""Runs the grader of the Python guide on programs that harm their own container, and on a lost Pod."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from sandberth import SandboxFailed, SandboxNotFound
from tests.kind.driver import IMAGE
from tests.support.grader import RIGHT, grader_of_the_guide

FIELDS = {"cpu": "250m", "memory": "64Mi"}
HARMFUL = [
    "import os; os.killpg(0, 9)",
    "import os; os.kill(-1, 9)",
    "import os, time; os.kill(1, 15); time.sleep(5)",
    "b'x' * 2**30",
]
UNRULY = {
    "spins": "while True: pass",
    "ignores TERM": "import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); time.sleep(600)",
    "floods its output": "while True: print('x' * 10_000)",
    "kills its parent": "import os; os.kill(os.getppid(), 9)",
}


@pytest.mark.parametrize("input_bytes", [0, 3_000_000])
def test_grader_fails_unruly_programs_whatever_input_they_leave_unread(client, input_bytes):
    programs = UNRULY | {"right": "import sys; print(len(sys.stdin.read()))"}
    grade = partial(grader_of_the_guide(), given="x" * input_bytes, expected=b"%d\n" % input_bytes)

    verdicts = client.map(grade, programs.values(), IMAGE, limit=5, return_exceptions=True, **FIELDS)

    assert dict(zip(programs, verdicts, strict=True)) == dict.fromkeys(UNRULY, False) | {"right": True}


def test_grader_fails_programs_that_kill_the_wrapper_or_their_container(client):
    verdicts = client.map(grader_of_the_guide(), [RIGHT, *HARMFUL], IMAGE, limit=3, return_exceptions=True, **FIELDS)

    assert list(verdicts) == [True] + [False] * len(HARMFUL)


def test_grader_raises_if_the_pod_is_deleted_during_the_program(cluster, client):
    program = "import time; open('/tmp/started', 'w'); time.sleep(60)"
    with client.open(IMAGE, **FIELDS) as sandbox, ThreadPoolExecutor() as threads:
        grading = threads.submit(grader_of_the_guide(), sandbox, program)
        sandbox.exec(["sh", "-c", "until [ -e /tmp/started ]; do sleep 0.1; done"], check=True)

        cluster.kubectl("delete", "pod", sandbox.pod_name, "--wait=false", "--namespace", client.namespace)

        assert isinstance(grading.exception(), SandboxFailed | SandboxNotFound)
