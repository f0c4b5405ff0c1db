"""Runs the commands of docs/first-sandbox.md. The tests' cluster stands in for that of `make kind`."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.kind.driver import ClusterDriver
from tests.support.documents import KIND_PAGE, blocks, difference

PAGE = Path(__file__).parents[3] / KIND_PAGE
NODE_ON_THE_PAGE = "sandberth-kind-worker"
BLOCK_SECONDS = 120


@pytest.fixture
def environment(cluster: ClusterDriver, namespace: str, tmp_path: Path) -> dict[str, str]:
    """The variables that `sandberth cluster env` sets, but with a kubeconfig that selects the test's namespace."""
    config = yaml.safe_load(cluster.kind.kubeconfig.read_text())
    [context] = config["contexts"]
    context["context"]["namespace"] = namespace
    kubeconfig = tmp_path / "kubeconfig"
    kubeconfig.write_text(yaml.safe_dump(config))
    folders = (cluster.kind.kubectl.parent, Path(sys.executable).parent, os.environ["PATH"])
    return os.environ | {"KUBECONFIG": str(kubeconfig), "PATH": os.pathsep.join(map(str, folders))}


def with_node_of_the_page(output: str, workers: list[str]) -> str:
    for worker in workers:
        output = output.replace(f" {worker} ", f" {NODE_ON_THE_PAGE} ")
    return output


def test_commands_of_the_first_page_print_the_documented_output_and_leave_no_sandbox(
    cluster: ClusterDriver, namespace: str, environment: dict[str, str]
) -> None:
    runnable = [block for block in blocks(PAGE) if block.not_run is None]
    assert runnable

    for block in runnable:
        done = subprocess.run(
            ["bash", "-eo", "pipefail", "-c", block.text],
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=BLOCK_SECONDS,
        )

        place = f"{KIND_PAGE}:{block.line}"
        assert done.returncode == 0, f"{place}: exit code {done.returncode}\n{done.stdout}\n{done.stderr}"
        assert block.output is not None, f"{place}: the page shows no output"
        differs = difference(block.output, with_node_of_the_page(done.stdout, cluster.workers))
        assert differs is None, f"{place}: {differs}"

    cluster.wait(lambda: not cluster.list("Sandbox", namespace), "no Sandbox is left", namespace=namespace)
