"""Runs Inspect and deepagents against the cluster, from a wheel and in the environment of `make frameworks`.

The folder frameworks/ holds what runs in that environment: the frameworks' public test suites, and tasks for Inspect.
"""

import shutil
import signal
import time
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta

import pytest

from sandberth.client import SandberthError
from tests.integration.support.relay import relayed
from tests.kind import framework_user
from tests.kind.framework_user import IMAGE, evaluation, run, score_twenty_samples
from tests.long.gvisor.node import UNDER_GVISOR

python = framework_user.python
prepared = framework_user.prepared
user = framework_user.user


pytestmark = pytest.mark.timeout(420)


def test_wheel_extras_accept_the_pinned_versions_of_inspect_and_deepagents(python, prepared):
    (wheel,) = prepared.glob("*.whl")

    output = run(
        python, "-m", "pip", "install", "--dry-run", "--no-index", f"{wheel}[inspect,deepagents]", cwd=prepared
    )

    assert "already satisfied: inspect-ai" in output
    assert "already satisfied: deepagents" in output
    assert output.splitlines()[-1].startswith("Would install sandberth-")


def test_inspect_provider_passes_the_test_suite_of_inspect(user):
    public, added = user.suite("inspect_suite.py")

    assert public == {"passed": 50}
    # gVisor does not tell that memory has run out, so the test of that warning is skipped there.
    assert added.pop("pytest.skip", 0) == (1 if UNDER_GVISOR else 0)
    assert set(added) == {"passed"}


@pytest.mark.smoke
@pytest.mark.timeout(900)  # It takes seven minutes under gVisor.
def test_deepagents_backend_passes_the_test_suite_of_deepagents_apart_from_expected_failures(user):
    public, added = user.suite("deepagents_suite.py")

    assert public == {"passed": 79, "pytest.xfail": 7}
    assert set(added) == {"passed"}


@pytest.mark.alone  # Twenty concurrent Inspect samples would leave other tests too little CPU time on two cores.
@pytest.mark.parametrize("start", ["cold", "warm"])
def test_inspect_eval_scores_twenty_samples_of_a_task_written_for_the_docker_provider(cluster, client, user, start):
    score_twenty_samples(cluster, client, user, start)


@pytest.mark.alone
@pytest.mark.soak
def test_inspect_eval_gets_the_same_scores_if_its_connections_break_every_ten_seconds(cluster, client, user):
    with closing(relayed(user.folder / "kubeconfig")) as relay, relay.disconnecting(lambda: 10) as cuts:
        score_twenty_samples(cluster, client, user, "cold")

    assert len(cuts) >= 2


def wait_until_sleeping(cluster, client, count=2):
    """Wait until the samples of the task `sleep` or `gated` run their command."""

    def sleeping():
        time.sleep(1)  # Poll slowly, because each exec uses some of the Sandbox's small CPU limit.
        running = [each for each in client.list() if each.phase == "Running"]
        return len(running) == count and all(each.exec(["ls", "/tmp/sleeping"]).exit_code == 0 for each in running)

    cluster.wait(sleeping, "the samples run their command", 120, client.namespace)


@pytest.mark.alone
@pytest.mark.soak
def test_inspect_eval_with_retries_gives_the_scores_of_an_undisturbed_run_if_a_node_is_drained(cluster, client, user):
    def run_gated(*, drain):
        with user.start(*evaluation("gated", "--retry-on-error=1")) as process:
            wait_until_sleeping(cluster, client, 4)
            nodes = [each.node for each in client.list()]
            try:
                if drain:
                    cluster.kubectl("drain", nodes[0], "--pod-selector=inspect.sandberth.dev/task=gated")
                cluster.wait(lambda: open_gates() or process.poll() is not None, "the end", 180, client.namespace)
            finally:
                cluster.kubectl("uncordon", nodes[0])
        samples = sorted(user.log()["samples"], key=lambda sample: sample["id"])
        shutil.rmtree(user.folder / "logs")
        assert sum(len(sample["error_retries"]) for sample in samples) == (nodes.count(nodes[0]) if drain else 0)
        return [sample["scores"]["includes"]["value"] for sample in samples]

    def open_gates():
        time.sleep(1)
        for each in client.list():
            with suppress(SandberthError):
                each.exec(["touch", "/tmp/go"])

    assert run_gated(drain=True) == run_gated(drain=False) == list("ICCC")


def test_ctrl_c_during_inspect_eval_deletes_both_running_and_pending_sandboxes(cluster, client, user):
    with user.start(*evaluation("sleep", "-T", "unplaced=true")) as process:
        wait_until_sleeping(cluster, client)
        assert sorted(each.phase for each in client.list()) == ["Pending", "Running", "Running"]

        process.send_signal(signal.SIGINT)
        output = process.communicate(timeout=60)[0]

    assert client.list() == [], output
    assert user.log()["status"] == "cancelled"


def test_sandboxes_of_a_killed_inspect_eval_are_deleted_once_their_keep_alive_period_expires(
    cluster, namespace, client, user
):
    with user.start(*evaluation("sleep"), SANDBERTH_INSPECT_KEEP_ALIVE="30") as process:
        wait_until_sleeping(cluster, client)
        process.kill()
        process.wait()

    assert len(client.list()) == 2
    cluster.wait(lambda: not client.list(), "no Sandbox is left", 30 + 15, namespace)


def test_inspect_cleanup_command_deletes_only_the_sandboxes_that_an_inspect_eval_left_behind(client, user):
    other = client.create(image=IMAGE, cpu="10m", memory="16Mi", suspended=True)
    labels = {"inspect.sandberth.dev/task": "theirs", "inspect.sandberth.dev/origin": "teammate"}
    teammates = client.create(image=IMAGE, cpu="10m", memory="16Mi", suspended=True, labels=labels)

    output = user.inspect(*evaluation("sleep", "-T", "seconds=0", "--no-sandbox-cleanup"))

    kept = {
        each.manifest["metadata"]["annotations"]["inspect.sandberth.dev/sample"]: each
        for each in client.list(labels={"inspect.sandberth.dev/task": "sleep"})
    }
    assert kept.keys() == {"ü/β: #1", "x" * 300}, output
    for each in kept.values():
        assert each.name in output
        end = datetime.fromisoformat(each.manifest["spec"]["lifetime"]["shutdownTime"])
        assert end > datetime.now(UTC) + timedelta(hours=23)
    user.inspect("sandbox", "cleanup", "sandberth", kept["x" * 300].name)
    assert {each.name for each in client.list()} == {other.name, teammates.name, kept["ü/β: #1"].name}
    assert "kubectl delete" in user.inspect("sandbox", "cleanup", "sandberth")
    assert {each.name for each in client.list()} == {other.name, teammates.name}


def test_inspect_cleanup_command_spares_a_run_until_it_is_killed(cluster, client, user):
    with user.start(*evaluation("sleep")) as process:
        cluster.wait(lambda: len(client.list()) == 2, "both samples have a Sandbox", 120)
        assert "Spared 2 " in user.inspect("sandbox", "cleanup", "sandberth")
        process.kill()
        process.wait()

    assert "Deleted 2 " in user.inspect("sandbox", "cleanup", "sandberth")


def test_inspect_eval_asks_for_a_registry_before_the_first_sample_if_the_task_has_only_a_dockerfile(user):
    (user.folder / "compose.yaml").rename(user.folder / "Dockerfile")

    output = user.inspect(*evaluation("sleep"))

    assert "SANDBERTH_INSPECT_REGISTRY" in output
    assert not list(user.folder.glob("logs/*.json")) or not user.log().get("samples")
