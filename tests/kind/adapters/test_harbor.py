"""Runs Harbor's trials on real nodes: what gets a reward, and what must not."""

import json
import signal
import time
from contextlib import suppress

import pytest

from sandberth import SandberthError
from tests.kind import framework_user, harbor_user
from tests.kind.framework_user import IMAGE, run
from tests.kind.harbor_user import CHECK, SEPARATE, SOLVE
from tests.kind.registry import running_registry
from tests.kind.squeezing import require_single_kills, squeezed
from tests.long.gvisor.node import UNDER_GVISOR

python = framework_user.python
prepared = framework_user.prepared
user = framework_user.user
harbor = harbor_user.harbor

pytestmark = pytest.mark.timeout(300)

# The step of a task that waits until the test has done its harm, or lets it go on.
GATE = "touch /tmp/waiting; until [ -e /tmp/go ]; do sleep 0.2; done"
SERVE = "{ nohup sleep 987 > /dev/null 2>&1 & }"
SURVIVES = f"{CHECK} && ps | grep -q 'slee[p] 987' && ! ps | grep -q 'slee[p] 300'"
HOLD = "python3 -c 'x = b\"1\" * (900 << 20)'"
WEB = f"""
services:
  main:
    depends_on: {{web: {{condition: service_healthy}}}}
  web:
    image: {IMAGE}
    command: [sh, -c, "echo 42 > /tmp/page; exec busybox httpd -f -p 8000 -h /tmp"]
    entrypoint: []
    healthcheck: {{test: "test -s /tmp/page", interval: 1s, retries: 60}}
"""


def at_gates(client, process):
    """Yield the task and the Sandbox of each trial that reaches its gate, until the job has ended."""
    seen = set()
    while process.poll() is None:
        time.sleep(1)
        for sandbox in client.list():
            with suppress(SandberthError):
                if sandbox.uid in seen or sandbox.phase != "Running" or sandbox.exec(["ls", "/tmp/waiting"]).exit_code:
                    continue
                seen.add(sandbox.uid)
                yield sandbox.manifest["metadata"]["labels"]["harbor.sandberth.dev/task"], sandbox


def evict(cluster, sandbox):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": sandbox.pod_name}}
    with cluster.kind.api() as api:
        api.post(f"/api/v1/namespaces/{sandbox.namespace}/pods/{sandbox.pod_name}/eviction", eviction)


def test_wheel_extra_accepts_the_pinned_harbor_whose_tests_pass(harbor, prepared):
    (wheel,) = prepared.glob("*.whl")
    installing = ("-m", "pip", "install", "--dry-run", "--no-index", f"{wheel}[harbor]")

    assert "already satisfied: harbor" in run(harbor.user.python, *installing, cwd=prepared)
    _, results = harbor.user.suite("harbor_suite.py")
    assert set(results) == {"passed"}


def test_tasks_get_their_rewards_and_one_that_cannot_run_fails_alone(cluster, client, harbor):
    harbor.write_task("prebuilt")
    harbor.write_task("wrong", solve="exit 3")
    harbor.write_task("slow", solve=f"{SOLVE}; {SERVE}; sleep 300", check=SURVIVES, toml="[agent]\ntimeout_sec = 15")
    harbor.write_task(
        "built",
        solve="[ \"$(id -un) $PRICE\" = 'nobody $5' ] && cp /built /tmp/answer",
        toml='[agent]\nuser = "nobody"',
        environment='[environment.env]\nPRICE = "$5"\n[environment.healthcheck]\ncommand = "test -s /built"',
        files={"environment/Dockerfile": f"FROM {IMAGE}\nRUN echo 42 > /built\nUSER daemon\n"},
    )
    harbor.write_task(
        "services",
        solve="busybox wget -qO /tmp/answer http://web:8000/page",
        check=f"{CHECK} && grep -q 42 /tmp/page",
        toml=SEPARATE.replace('"]', '", {source = "/tmp/page", service = "web"}]', 1),
        files={"environment/docker-compose.yaml": WEB, "tests/Dockerfile": f"FROM {IMAGE}\nCOPY test.sh /tests/\n"},
    )
    steps = {"one": "echo 4 > /tmp/first", "two": "echo $(cat /tmp/first)2 > /tmp/answer"}
    files = {f"steps/{step}/solution/solve.sh": solve for step, solve in steps.items()}
    files |= {f"steps/{step}/instruction.md": "Go on." for step in steps}
    files["steps/one/tests/test.sh"] = "echo 1 > /logs/verifier/reward.txt"
    harbor.write_task("steps", toml='[[steps]]\nname = "one"\n[[steps]]\nname = "two"', files=files)
    harbor.write_task(
        "closed",
        check='[ "$RES_OPTIONS" ] && ! getent hosts kubernetes.default.svc.cluster.local.',
        environment=f'{harbor_user.PREBUILT}\nnetwork_mode = "no-network"',
    )
    harbor.write_task("unsupported", files={"environment/docker-compose.yaml": "services: {main: {links: [a]}}"})

    with running_registry(cluster) as registry:
        output = harbor.run("--ek", f"registry={registry}")

    solved = dict.fromkeys(("prebuilt", "slow", "built", "services", "steps", "closed"), 1)
    assert harbor.results() == solved | {"wrong": 0, "unsupported": "SandboxBuildFailedError"}, output
    assert "[built] Building" not in output
    assert "[built] Building" in (harbor.user.folder / "jobs/job/job.log").read_text()
    assert client.list() == []


@pytest.mark.parametrize("retries", [0, 1])
def test_trial_whose_pod_is_lost_gets_no_reward_but_succeeds_in_a_retry(cluster, client, harbor, retries):
    harbor.write_task("agent", solve=f"{GATE}; {SOLVE}")
    harbor.write_task("verifier", check=f"{{ {GATE}; {CHECK}; }}")
    collect = f'[[verifier.collect]]\ncommand = "{GATE}"\n'
    harbor.write_task("collecting", toml=SEPARATE + collect)
    harbor.write_task("collecting-late", solve="sleep 300", toml=f"{SEPARATE}{collect}[agent]\ntimeout_sec = 1\n")
    harmed = set()

    with harbor.start(f"--max-retries={retries}") as process:
        for task, sandbox in at_gates(client, process):
            if task in harmed:
                sandbox.files.write("/tmp/go", "")
            elif retries:
                evict(cluster, sandbox)
            else:
                cluster.kubectl("delete", "pod", sandbox.pod_name, "--wait=false", "--namespace", client.namespace)
            harmed.add(task)
        output = process.communicate()[0]

    results = dict.fromkeys(("agent", "verifier", "collecting"), 1 if retries else "RuntimeRequestError")
    # Harbor keeps only a trial's first error, and does not retry a timeout.
    assert harbor.results() == results | {"collecting-late": "AgentTimeoutError"}, output
    assert "Traceback" not in output


@pytest.mark.skipif(UNDER_GVISOR, reason="gVisor ends as a whole")
@pytest.mark.parametrize("memory", ["limit", "guarantee"])
def test_kill_for_memory_is_graded_only_at_a_limit_that_is_reserved_in_full(cluster, client, harbor, memory):
    require_single_kills(cluster)
    harbor.write_task("own-limit", solve=f"{HOLD}; {SOLVE}")
    harbor.write_task("node", solve=SOLVE, toml=f'[[verifier.collect]]\ncommand = "{GATE}"')
    server = "import http.server as h; h.test(lambda *_: b'1' * (900 << 20), port=8000)"
    service = f'{{image: {IMAGE}, entrypoint: [], command: [python3, -c, "{server}"], cpus: 0.4, mem_limit: 600m}}'
    # The server grows at its first connection.
    is_up = "(: </dev/tcp/web/8000)"
    harbor.write_task(
        "service",
        solve=f"until {is_up}; do sleep 0.2; done; while {is_up}; do sleep 1; done; sleep 5; {SOLVE}",
        files={"environment/docker-compose.yaml": f"services: {{web: {service}}}"},
    )

    with harbor.start(f"--memory={memory}") as process:
        for _, sandbox in at_gates(client, process):
            pod_uid = cluster.get("Pod", sandbox.pod_name, sandbox.namespace)["metadata"]["uid"]
            with squeezed(cluster, sandbox.node, pod_uid):
                sandbox.exec(["sh", "-c", HOLD])
            sandbox.files.write("/tmp/go", "")
        output = process.communicate()[0]

    graded = {task for task, result in harbor.results().items() if not isinstance(result, str)}
    assert graded == ({"own-limit", "service"} if memory == "guarantee" else set()), output
    assert "its node ran out of memory" in output


@pytest.mark.parametrize("has_limit_range", [False, True])
def test_trials_with_steps_finish_if_their_agents_hold_all_the_room(cluster, client, harbor, has_limit_range):
    quota = f"--hard=requests.cpu={'410m' if has_limit_range else '400m'}"
    cluster.kubectl("create", "quota", "one", quota, "--namespace", client.namespace)
    if has_limit_range:
        file = framework_user.ROOT / "manifests/examples/teams/base/limitrange.yaml"
        cluster.kubectl("apply", "--filename", str(file), "--namespace", client.namespace)
    files = {f"steps/{step}/instruction.md": "Go on." for step in ("one", "two")}
    files |= {f"steps/{step}/solution/solve.sh": SOLVE for step in ("one", "two")}
    toml = f'{SEPARATE}[[steps]]\nname = "one"\n[[steps]]\nname = "two"'
    harbor.write_task("steps", toml=toml, files=files)

    output = harbor.run("--cpus=auto", "--n-attempts=2")

    logs = [file.read_text() for file in harbor.user.folder.glob("jobs/job/*/trial.log")]
    trials = [json.loads(file.read_text()) for file in harbor.user.folder.glob("jobs/job/*/result.json")]
    assert [trial["reward_valid"] for trial in trials] == [True, True], output
    assert [log.count("runs in Sandbox") for log in logs] == [3, 3]


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_job_leaves_no_sandbox(cluster, client, harbor, stop):
    harbor.write_task("running", solve=GATE)
    harbor.write_task("waiting", environment=f"{harbor_user.PREBUILT}\ngpus = 1")

    with harbor.start() as process:
        next(at_gates(client, process))
        assert len(client.list()) == 2
        process.send_signal(stop)
        output = process.communicate(timeout=90)[0]

    assert client.list() == [], output
