"""Tests how a Sandbox's status reflects containers that crash repeatedly or end before other containers."""

import pytest

from sandberth.kube import names
from tests.kind.driver import SLEEPING, ClusterDriver
from tests.kind.resources import a_container, a_templated_sandbox, condition_of
from tests.kind.watching import Recording

SOON_DONE = ("sh", "-c", "sleep 2; exit 0")


def test_crash_looping_sandbox_reports_the_restarts_and_keeps_its_pod(cluster: ClusterDriver, namespace: str) -> None:
    crashing = a_container(command=("sh", "-c", "exit 3"))
    with Recording(cluster, names.SANDBOX_KIND, namespace) as sandboxes:
        cluster.apply(a_templated_sandbox("box", crashing, fields={"restartPolicy": "Always"}), namespace)
        observed = sandboxes.wait(
            lambda sandbox: (
                condition_of(sandbox, "Ready").get("reason") == "CrashLoopBackOff"
                and sandbox["status"].get("restarts", 0) > 0
            ),
            "the status shows the crash loop",
            120,
        )

    assert observed["status"]["phase"] == names.Phase.RUNNING
    assert "restarting failed container" in condition_of(observed, "Ready")["message"]
    assert observed["status"]["placement"]["attempt"] == 1


def test_sandbox_with_a_sidecar_succeeds_when_its_main_container_exits(cluster: ClusterDriver, namespace: str) -> None:
    sidecar = a_container("sidecar", command=SLEEPING, restartPolicy="Always")
    program = a_container(command=SOON_DONE)
    cluster.apply(a_templated_sandbox("box", program, fields={"initContainers": [sidecar]}), namespace)

    done = cluster.wait_for_phase("box", names.Phase.SUCCEEDED, namespace, 90)

    finished = condition_of(done, "Finished")
    assert (finished["reason"], finished["message"]) == ("Completed", "the program ended with exit code 0")


@pytest.mark.parametrize(("code", "how"), [(0, "main ended with exit code 0"), (7, "main ended with exit code 7")])
def test_sandbox_stays_running_but_not_ready_if_one_of_two_containers_exits(
    cluster: ClusterDriver, namespace: str, code: int, how: str
) -> None:
    program = a_container(command=("sh", "-c", f"sleep 2; exit {code}"))
    with Recording(cluster, names.SANDBOX_KIND, namespace) as sandboxes:
        cluster.apply(a_templated_sandbox("box", program, a_container("second")), namespace)
        observed = sandboxes.wait(
            lambda sandbox: condition_of(sandbox, "Ready").get("reason") == "ContainerEnded",
            "the status shows that the container ended",
            60,
        )

    assert condition_of(observed, "Ready")["message"] == how
    assert observed["status"]["phase"] == names.Phase.RUNNING
    assert condition_of(observed, "Finished") == {}
    assert cluster.phase("box", namespace) == names.Phase.RUNNING
