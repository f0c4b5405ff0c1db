"""Tests Sandboxes whose Pod is evicted, runs out of memory, or never starts."""

import pytest

from sandberth.kube import names
from sandberth.kube.defaults import IDLE
from tests.kind.driver import IMAGE, SLEEPING, ClusterDriver, a_sandbox
from tests.kind.resources import a_container, a_templated_sandbox, condition_of
from tests.kind.watching import Recording

EVICTION_SECONDS = 240  # The kubelet measures volume usage only once a minute.
# Like `pkill -f`, this script sends SIGTERM in PID order to each process whose command line contains its argument.
SIGNAL_MATCHING = """
import os, pathlib, sys
pids = sorted(int(path.name) for path in pathlib.Path("/proc").glob("[0-9]*"))
for pid in [pid for pid in pids if sys.argv[1] in pathlib.Path(f"/proc/{pid}/cmdline").read_text()]:
    if pid != os.getpid():
        os.kill(pid, 15)
"""


@pytest.mark.timeout(400)
def test_sandbox_that_is_evicted_for_its_own_disk_limit_fails_whatever_its_recovery(
    cluster: ClusterDriver, namespace: str
) -> None:
    mounts = [{"name": "scratch", "mountPath": "/scratch"}]
    # This program exits with 0 on SIGTERM. That makes the eviction hard to detect, because the kubelet then usually
    # omits it from the Pod's status.
    program = a_container(command=SLEEPING, volumeMounts=mounts)
    fields = {"volumes": [{"name": "scratch", "emptyDir": {"sizeLimit": "1Mi"}}]}
    cluster.apply(
        [
            a_templated_sandbox(policy.lower(), program, fields=fields, recovery=policy)
            for policy in ("Recreate", "Never")
        ],
        namespace,
    )
    for name in ("recreate", "never"):
        cluster.wait_for_phase(name, namespace=namespace)

    for name in ("recreate", "never"):
        cluster.exec(name, "dd", "if=/dev/zero", "of=/scratch/big", "bs=1M", "count=8", namespace=namespace)

    for name in ("recreate", "never"):
        failed = cluster.wait_for_phase(name, names.Phase.FAILED, namespace, EVICTION_SECONDS)
        message = condition_of(failed, "Finished")["message"]
        assert 'Evicted: Usage of EmptyDir volume "scratch" exceeds the limit "1Mi"' in message
        assert "sizeLimit" in message
        assert failed["status"]["placement"]["attempt"] == 1


def test_default_sandbox_command_keeps_running_after_pkill_sleep_or_pkill_sh(
    cluster: ClusterDriver, namespace: str
) -> None:
    cluster.apply(a_sandbox(command=IDLE), namespace)
    cluster.wait_for_phase("box", namespace=namespace)

    for word in ("sleep", "sh"):
        cluster.exec("box", "python3", "-c", SIGNAL_MATCHING, word, namespace=namespace)
    cluster.exec("box", "sh", "-c", "(sleep 0.1 &); sleep 1", namespace=namespace)

    assert "zombie" not in cluster.exec("box", "sh", "-c", "cat /proc/[0-9]*/status", namespace=namespace)
    cluster.exec("box", "sh", "-c", "kill 1", namespace=namespace, check=False)
    failed = cluster.wait_for_phase("box", names.Phase.FAILED, namespace)
    assert "exit code 143" in condition_of(failed, "Finished")["message"]


def test_sandbox_that_exceeds_its_memory_limit_fails_as_oomkilled(cluster: ClusterDriver, namespace: str) -> None:
    greedy = ["python3", "-c", "hoard = []\nwhile True: hoard.append(b'x' * 2**20)"]
    cluster.apply(a_sandbox(memory="32Mi", command=greedy), namespace)

    failed = cluster.wait_for_phase("box", names.Phase.FAILED, namespace)

    finished = condition_of(failed, "Finished")
    assert finished["reason"] == "Failed"
    assert "exit code 137" in finished["message"]
    assert "OOMKilled" in finished["message"]
    assert "OOMKilled" in cluster.kubectl("describe", "sandbox", "box", "--namespace", namespace).stdout


def test_sandbox_with_a_missing_image_fails_with_the_cause(cluster: ClusterDriver, namespace: str) -> None:
    absent = a_container() | {"image": f"{IMAGE}-absent"}
    with Recording(cluster, names.SANDBOX_KIND, namespace) as sandboxes:
        cluster.apply(a_templated_sandbox("box", absent), namespace)
        waiting = sandboxes.wait(
            lambda sandbox: condition_of(sandbox, "Ready").get("reason") == "ImagePullFailed",
            "the status shows the missing image",
            60,
        )
        failed = cluster.wait_for_phase("box", names.Phase.FAILED, namespace, 90)

    assert waiting["status"]["phase"] == names.Phase.STARTING
    assert "ErrImageNeverPull" in condition_of(waiting, "Ready")["message"]
    finished = condition_of(failed, "Finished")
    assert finished["reason"] == "Failed"
    assert "its node lacks its image" in finished["message"]
    assert "ErrImageNeverPull" in finished["message"]
    cluster.wait(lambda: cluster.get("Pod", "box", namespace) is None, "its Pod is gone", namespace=namespace)
