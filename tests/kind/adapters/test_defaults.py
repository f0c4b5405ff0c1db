"""Runs a plain task under each framework without the settings that let the other tests share their nodes."""

import shutil

import pytest
import yaml

from tests.kind import framework_user, harbor_user
from tests.kind.framework_user import IMAGE, ROOT, run
from tests.kind.harbor_user import CHECK
from tests.long.gvisor.node import RUNTIME_CLASS, UNDER_GVISOR

python = framework_user.python
prepared = framework_user.prepared
user = framework_user.user
harbor = harbor_user.harbor

pytestmark = [pytest.mark.timeout(300), pytest.mark.smoke]

EVALUATE = """
from inspect_ai import eval
from scripted import shell_model
eval("example/task.py", sandbox="sandberth", model=shell_model("wc -l < notes.txt"), log_format="json")
"""


def test_plain_task_of_harbor_gets_its_reward(harbor):
    harbor.write_task("plain", check=f"{CHECK} && grep -q gvisor /proc/version" if UNDER_GVISOR else CHECK)

    output = harbor.run("--cpus=auto", "--memory=auto")

    assert harbor.results() == {"plain": 1}, output


def test_example_task_of_inspect_is_scored_in_a_pod_of_the_example_pool(cluster, namespace, user):
    example = shutil.copytree(ROOT / "docs/examples/inspect", user.folder / "example")
    pool = yaml.safe_load((example / "pool.yaml").read_text())
    pool["spec"]["ready"] = 1
    pod = pool["spec"]["template"]["spec"]["podTemplate"]["spec"]
    pod["containers"][0]["image"] = IMAGE
    if UNDER_GVISOR:
        pod["runtimeClassName"] = RUNTIME_CLASS
    cluster.apply(pool, namespace)

    def status():
        return cluster.get("SandboxPool", "inspect", namespace).get("status", {})

    cluster.wait(lambda: status().get("ready") == 1, "a warm Pod", 180, namespace)
    sharing = ("SANDBERTH_INSPECT_RESERVE_CPU", "SANDBERTH_INSPECT_MAX_RESERVED_MEMORY")
    environment = {name: value for name, value in user.environment.items() if name not in sharing}

    output = run(user.python, "-c", EVALUATE, cwd=user.folder, env=environment)

    assert [sample["scores"]["includes"]["value"] for sample in user.log()["samples"]] == ["C"], output
    cluster.wait(lambda: status().get("hits") == 1, "a warm start", 30, namespace)
