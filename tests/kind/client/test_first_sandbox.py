"""Runs the commands of the README and of docs/first-sandbox.md. The tests' cluster stands in for `make kind`."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.kind.driver import ClusterDriver
from tests.support.documents import KIND_PAGE, blocks_on_kind, difference

pytestmark = pytest.mark.smoke

ROOT = Path(__file__).parents[3]
SAMPLES = ROOT / "manifests/examples/kind/samples.yaml"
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
    any_worker = "|".join(map(re.escape, workers))
    return re.sub(rf"(?:{any_worker})\b", NODE_ON_THE_PAGE, output)


def run_page(page: str, cluster: ClusterDriver, environment: dict[str, str]) -> None:
    runnable = blocks_on_kind(ROOT / page)
    assert runnable

    for block in runnable:
        done = subprocess.run(
            ["bash", "-eo", "pipefail", "-c", block.text],
            cwd=ROOT,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=BLOCK_SECONDS,
        )

        place = f"{page}:{block.line}"
        assert done.returncode == 0, f"{place}: exit code {done.returncode}\n{done.stdout}\n{done.stderr}"
        assert block.output is not None, f"{place}: the page shows no output"
        differs = difference(block.output, with_node_of_the_page(done.stdout, cluster.workers))
        assert differs is None, f"{place}: {differs}"


def test_commands_of_the_first_page_print_the_documented_output_and_leave_no_sandbox(
    cluster: ClusterDriver, namespace: str, environment: dict[str, str]
) -> None:
    run_page(KIND_PAGE, cluster, environment)

    cluster.wait(lambda: not cluster.list("Sandbox", namespace), "no Sandbox is left", namespace=namespace)


@pytest.mark.alone
@pytest.mark.usefixtures("flags")
def test_commands_of_the_readme_run_a_sandbox_and_turn_accounting_off(
    cluster: ClusterDriver, namespace: str, environment: dict[str, str]
) -> None:
    cluster.kubectl("apply", "--namespace", namespace, "--filename", str(SAMPLES))
    cluster.kubectl("wait", "--namespace", namespace, "--for=condition=Ready", "sandboxes", "--all", "--timeout=50s")

    run_page("README.md", cluster, environment)
