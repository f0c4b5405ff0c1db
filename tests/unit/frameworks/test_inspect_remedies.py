"""Tests that the advice on memory names a setting of the task's own configuration, and which samples it counts."""

import re

import pytest

from sandberth.frameworks.inspect_ai.config import plan_of
from tests.support.builders import MIB
from tests.support.inspect_fakes import Cluster

SERVICE = "services:\n  default:\n    image: python:3.12\n"
MANIFEST = """\
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata: {name: task}
spec:
  image: python:3.12
  resources:
    cpu: 1
    memoryLimit: 4Gi
    memory: 512Mi
"""
CAP = {"SANDBERTH_INSPECT_MAX_RESERVED_MEMORY": "512Mi"}


def config_of(folder, name, text):
    if text is None:
        return name
    (folder / name).write_text(text)
    return str(folder / name)


@pytest.mark.parametrize(
    ("name", "text", "variables", "remedy"),
    [
        ("python:3.12", None, {}, "set SANDBERTH_INSPECT_MEMORY=1536m"),
        ("Dockerfile", "FROM python", {}, "set SANDBERTH_INSPECT_MEMORY=1536m"),
        (
            "compose.yaml",
            SERVICE,
            {"SANDBERTH_INSPECT_MEMORY": "1g"},
            "set `mem_reservation: 1536m` in the Compose file",
        ),
        ("compose.yaml", f"{SERVICE}    mem_limit: 6g\n", CAP, "set SANDBERTH_INSPECT_MAX_RESERVED_MEMORY=1536m"),
        ("sandberth.yaml", MANIFEST, {}, "set `memory: 1536Mi` in sandberth.yaml"),
    ],
    ids=["image", "Dockerfile", "Compose", "capped", "manifest"],
)
def test_following_the_remedy_reserves_the_advised_memory(tmp_path, name, text, variables, remedy):
    assert plan_of(config_of(tmp_path, name, text), variables).remedy(1536 * MIB) == remedy

    if key := re.search("`(.*)`", remedy):
        text = text.replace("    memory: 512Mi\n", "") + f"    {key[1]}\n"
    else:
        variables = variables | dict([remedy.removeprefix("set ").split("=")])

    assert plan_of(config_of(tmp_path, name, text), variables).fields["memory"] == "1536Mi"


def test_remedy_for_several_services_gives_their_sum(tmp_path):
    config = config_of(tmp_path, "compose.yaml", f"{SERVICE}  db:\n    image: redis\n")

    assert plan_of(config, {}).remedy(3072 * MIB).endswith("`mem_reservation` in the Compose file to a sum of 3g")


async def test_only_a_sample_that_has_run_to_its_end_is_counted():
    cluster = Cluster("7 8 8")  # The image has a user, so the first Sandbox is abandoned.
    finished = (await cluster.start()).sandbox.name
    interrupted = (await cluster.start()).sandbox.name

    await cluster.samples.delete(finished, has_run_to_end=True)
    await cluster.samples.delete(interrupted)

    deleted = [call.args[0] for call in cluster.delete.call_args_list]
    left_out = [call.args[0] for call in cluster.sizing.leave_out.call_args_list]
    assert left_out == [deleted[0], interrupted]
    assert [call.args[0] for call in cluster.sizing.set_remedy.call_args_list] == [finished, interrupted]
