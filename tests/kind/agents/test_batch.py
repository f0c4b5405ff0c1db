"""Runs the example batch as the guide says, with five agents that end in five ways, and without a driver."""

import copy
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
import yaml

from sandberth import SandboxFailed
from sandberth.lab.cluster.kind.loading import load_images
from sandberth.lab.cluster.progress import Progress
from tests.kind.agents.proxy import EXAMPLE, KeyProxy
from tests.kind.busybox import BUSYBOX, load_busybox_images

pytestmark = pytest.mark.timeout(600)

BATCH = EXAMPLE.with_name("batch")
IMAGE = "sandberth-test-agent:1"
# The agent asks the model, and edits a file, commits another and adds a binary one. It then runs its task.
AGENT = """#!/bin/sh -e
until timeout 20 wget -q -O answer --post-data '{"stream": true}' "$ANTHROPIC_BASE_URL/v1/messages"; do sleep 1; done
git add answer && git -c user.name=agent -c user.email=agent@example.com commit --quiet --message answer
echo edited >>README
printf '\\377\\0\\r\\n' >binary
printf 'worked, without a line break' >&2
eval "$1"
"""
TASKS = {
    "succeeds": "true",
    "fails": "exit 3",
    "memory": "exec tail /dev/zero",
    "time": "trap 'exit 0' TERM; : >.git/index.lock; while :; do printf . >&2; sleep 1; done",
    "lost": "echo; echo waits; sleep 600",
}


@pytest.fixture(scope="module")
def image(cluster):
    """BusyBox with this machine's git, the agent and a checkout."""
    load_busybox_images(cluster)
    git = shutil.which("git")
    with tempfile.TemporaryDirectory() as folder:
        for path in re.findall(r"/\S+", subprocess.check_output(["ldd", git], text=True)):
            Path(folder, f"root{path}").parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(path, Path(folder, f"root{path}"))
        shutil.copy2(git, Path(folder, "git"))
        Path(folder, "my-agent").write_text(AGENT)
        Path(folder, "my-agent").chmod(0o755)
        commit = "git -c user.name=test -c user.email=test@example.com commit --message first"
        steps = f"FROM {BUSYBOX}\nCOPY root /\nCOPY git my-agent /bin/\nWORKDIR /repository\n"
        steps += f"RUN git init && echo first >README && git add README && {commit}\n"
        Path(folder, "Dockerfile").write_text(steps)
        cluster.docker.run("build", "--network=none", "--tag", IMAGE, folder)
    load_images(cluster.docker, cluster.workers, [IMAGE], Progress(quiet=True))


def five_agents():
    example = yaml.safe_load((BATCH / "agents.yaml").read_text())
    agents = []
    for name, task in TASKS.items():
        agent = copy.deepcopy(example["items"][-1])
        agent["metadata"]["generateName"] = f"{name}-"
        agent["spec"] |= {
            "image": IMAGE,
            "args": [f'my-agent "{task}"'],
            "resources": {"cpu": "200m", "memory": "64Mi"},
        }
        if name == "time":
            agent["spec"]["activeDeadlineSeconds"] = 60
        agents.append(agent)
    return json.dumps(example | {"items": agents})


def collect(cluster, namespace, folder):
    config = yaml.safe_load(cluster.kind.kubeconfig.read_text())
    config["contexts"][0]["context"]["namespace"] = namespace
    (folder / "kubeconfig").write_text(yaml.safe_dump(config))
    environment = os.environ | {"KUBECONFIG": str(folder / "kubeconfig")}
    command = [sys.executable, BATCH / "collect.py"]
    return subprocess.check_output(command, cwd=folder, env=environment, text=True, timeout=120)


def assert_is_the_agents_work(patch, checkout):
    checkout.mkdir()
    (checkout / "README").write_text("first\n")
    subprocess.run(["git", "apply", patch], cwd=checkout, check=True)
    assert (checkout / "README").read_text() == "first\nedited\n"
    assert (checkout / "binary").read_bytes() == b"\xff\0\r\n"
    assert "three" in (checkout / "answer").read_text()


@pytest.mark.usefixtures("image")
def test_batch_leaves_each_outcome_log_and_patch_that_exists(cluster, client, tmp_path):
    proxy = KeyProxy(cluster, client.namespace, tmp_path)
    proxy.kubectl("create", "configmap", "key-proxy-address", f"--from-literal=url={proxy.url}")
    proxy.kubectl("create", "--dry-run=server", f"--filename={BATCH / 'agents.yaml'}")
    (tmp_path / "agents.json").write_text(five_agents())

    proxy.kubectl("create", f"--filename={tmp_path / 'agents.json'}")  # No driver outlives this command.

    agents = {each.name.partition("-")[0]: each for each in client.list()}
    lost = agents["lost"].wait("running", timeout=180)
    cluster.wait(lambda: "waits" in lost.logs(), "the agent works", seconds=120)
    assert f"{lost.name}: has not finished" in collect(cluster, client.namespace, tmp_path)
    proxy.kubectl("delete", "pod", lost.name)
    proxy.kubectl("wait", "--for=condition=Finished", "sandboxes", "--all", "--timeout=110s")

    listed = {line.partition("-")[0]: line for line in proxy.kubectl("get", "sandboxes", "-o", "wide").splitlines()}
    assert re.search(r"Succeeded .* 0 +the program ended", listed["succeeds"])
    assert re.search(r"Failed .* 3 +(container \S+ ended with )?exit code 3", listed["fails"])
    assert re.search(r"Failed .* 137 +true ", listed["memory"])
    assert "its time ran out" in listed["time"]
    assert "recovery is Never" in listed["lost"]
    for agent in agents.values():
        agent.refresh()
    results = {name: (each.status.exit_code, each.status.oom_killed) for name, each in agents.items()}
    stopped = dict.fromkeys(("time", "lost"), (None, None))
    assert results == {"succeeds": (0, None), "fails": (3, None), "memory": (137, True), **stopped}

    assert re.search(f"{lost.name}: Failed .*, no log", collect(cluster, client.namespace, tmp_path))
    for name, agent in agents.items():
        saved = tmp_path / "results" / agent.name
        assert json.loads(saved.with_suffix(".json").read_text())["phase"] == agent.status.phase
        if name != "lost":
            assert "worked" in saved.with_suffix(".log").read_text()
            assert_is_the_agents_work(saved.with_suffix(".patch"), tmp_path / name)

    assert collect(cluster, client.namespace, tmp_path).count("was collected earlier") == len(TASKS)

    with pytest.raises(SandboxFailed, match="DeadlineExceeded"):
        agents["time"].wait_exit()
    proxy.kubectl("delete", "pod", agents["fails"].name, agents["memory"].name)
    assert agents["fails"].wait_exit().code == 3
    assert agents["memory"].wait_exit().reason == "OOMKilled"
