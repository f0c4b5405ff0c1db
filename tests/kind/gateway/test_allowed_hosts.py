"""Tests the main path of the network Hosts on real nodes: from the client, the command line, Harbor and Inspect."""

import shlex
import subprocess
import sys

import pytest

from sandberth.kube import names
from tests.kind.driver import IMAGE, SLEEPING
from tests.kind.gateway.callers import (
    MODEL,
    NO_SUCH_NAME,
    RESTRICTED,
    SIZE,
    UNLISTED,
    answers,
    get,
    listed_evaluation,
    start_warm,
    write_closed_task,
)
from tests.kind.gateway.world import PUBLIC_ADDRESS, WORLD
from tests.kind.programs import reached, wait_until_all_are_reached

pytestmark = pytest.mark.timeout(400)

URLS = (f"https://{MODEL}/", f"http://{MODEL}/", f"https://{UNLISTED}/")
ONLY_MODEL = [f"hello from {MODEL}", f"hello from {MODEL}", NO_SUCH_NAME]


@pytest.mark.smoke
def test_warm_restricted_sandbox_reaches_only_its_current_list_and_reports_refusals(cluster, client):
    cluster.kubectl("label", "namespace", client.namespace, RESTRICTED)
    program = ["sh", "-c", f"trap 'exit 0' TERM; {shlex.join(get(*URLS))}; sleep 600 & wait"]
    control = client.create(image=IMAGE, command=SLEEPING, **SIZE)
    sandbox = start_warm(cluster, client, [MODEL], command=program)
    pod_address = cluster.get("Pod", WORLD, names.NAMESPACE)["status"]["podIP"]
    directly = {"public": (PUBLIC_ADDRESS, 443), "pod": (pod_address, 443)}

    # The program's first request already has the list.
    cluster.wait(lambda: len(sandbox.logs().splitlines()) == len(URLS), "the program has made its requests")
    assert sandbox.logs().splitlines() == ONLY_MODEL
    wait_until_all_are_reached(cluster, control.wait(timeout=120), directly)
    assert reached(sandbox, directly) == set()

    cluster.wait(lambda: UNLISTED in str(sandbox.refresh().status.gateway.refused), "the status names the refusal")
    where = ("--kubeconfig", cluster.kind.kubeconfig, "--namespace", client.namespace)
    command = [sys.executable, "-m", "sandberth", "exec", *where, sandbox.name, "--", "getent", "hosts", "other.test"]
    failed = subprocess.run(command, capture_output=True, text=True, check=False)
    assert failed.returncode == 2, failed.stderr
    assert UNLISTED in failed.stderr

    sandbox.set_allowed_hosts([UNLISTED])
    assert answers(sandbox, *URLS) == [NO_SUCH_NAME, NO_SUCH_NAME, f"hello from {UNLISTED}"]
    assert not sandbox.status.gateway.interruption
    refused = sandbox.hosts().refused
    assert refused[-1].startswith(MODEL)
    assert UNLISTED not in str(refused)


def test_harbor_agent_calls_its_model_from_a_closed_task_and_gets_its_reward(harbor):
    expected = shlex.quote("\n".join(ONLY_MODEL))
    is_closed_again = f"! getent hosts {MODEL}"
    write_closed_task(harbor, "closed", *URLS, check=f'[ "$(cat /tmp/answer)" = {expected} ] && {is_closed_again}')

    output = harbor.run(f"--allow-agent-host={MODEL}")

    assert harbor.results() == {"closed": 1}, output


def test_inspect_sample_reaches_only_its_allowed_domains(user):
    output = user.inspect(*listed_evaluation(user, "\n".join(ONLY_MODEL), *URLS))

    assert user.log()["status"] == "success", output
    (sample,) = user.log()["samples"]
    assert sample["scores"]["includes"]["value"] == "C", sample["output"]["completion"]
