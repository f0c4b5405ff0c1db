"""Runs the grader of the Python guide on programs that harm their own container, and on a lost Pod."""

from concurrent.futures import ThreadPoolExecutor

from sandberth import SandboxFailed, SandboxNotFound
from tests.kind.driver import IMAGE
from tests.support.grader import RIGHT, grader_of_the_guide

FIELDS = {"cpu": "250m", "memory": "64Mi"}
HARMFUL = [
    "import os; os.killpg(0, 9)",
    "import os; os.kill(os.getppid(), 9)",
    "import os; os.kill(-1, 9)",
    "import os, time; os.kill(1, 15); time.sleep(5)",
    "b'x' * 2**30",
]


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
