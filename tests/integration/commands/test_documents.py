"""Runs the commands of the manual as a reader would: in one shell, on a separate local cluster."""

import json
import os
import select
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from sandberth.lab.cluster.places import cache_directory
from tests.support.documents import (
    PAGES_FROM_A_CHECKOUT,
    PAGES_ON_A_CLUSTER,
    blocks_without_kind,
    difference,
    explained_numbers,
    objects,
)

pytestmark = [pytest.mark.integration, pytest.mark.smoke]

ROOT = Path(__file__).parents[3]
BLOCK_SECONDS = 300
# This only shows that the command works. test_demo.py checks its results.
SMALL_DEMO = "--count 10 --nodes 2 --settings optimistic --no-check"
START = 'make cluster KUBELETS=kwok\neval "$(.venv/bin/sandberth cluster env)"\n'


@dataclass(frozen=True)
class Answer:
    """The exit code and output of one code block."""

    code: int
    output: str
    errors: str


class Shell:
    """A bash process that keeps its state between code blocks and exits at the first failing command."""

    def __init__(self, folder: Path, checkout: Path, environment: dict[str, str]) -> None:
        self._block, self._output, self._errors = (folder / name for name in ("block", "output", "errors"))
        self._bash = subprocess.Popen(
            ["bash", "--noprofile", "--norc", "-eo", "pipefail"],
            cwd=checkout,
            env=environment,
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )

    def run(self, text: str) -> Answer:
        assert self._bash.stdin is not None
        assert self._bash.stdout is not None
        self._block.write_text(text)
        self._bash.stdin.write(f"source {self._block} >{self._output} 2>{self._errors} </dev/null\necho done\n")
        self._bash.stdin.flush()
        answered, _, _ = select.select([self._bash.stdout], [], [], BLOCK_SECONDS)
        done = answered and self._bash.stdout.readline()
        code = 0 if done else self._bash.wait(timeout=10) if answered else -1
        return Answer(code, self._output.read_text(), self._errors.read_text())

    def close(self) -> None:
        self._bash.kill()
        self._bash.communicate()


def copied_checkout(folder: Path) -> Path:
    """Copy all files that git does not ignore, and add a .venv that links to the current virtual environment."""
    checkout = folder / "sandberth"
    venv = folder / "sandberth" / ".venv"
    listed = subprocess.run(
        ["git", "-c", "safe.directory=*", "ls-files", "-z", "--cached", "--others", "--exclude-standard"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )
    for name in filter(None, listed.stdout.split("\0")):
        if (ROOT / name).is_file():
            (checkout / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, checkout / name)
    (venv / "bin").mkdir(parents=True)
    for entry in Path(sys.prefix).iterdir():
        if entry.name != "bin":
            (venv / entry.name).symlink_to(entry)
    for program in (Path(sys.prefix) / "bin").iterdir():
        copy = venv / "bin" / program.name
        # A console script's shebang names the original virtual environment, so point it at the copied one.
        if program.name in ("sandberth", "kubectl-sandberth"):
            copy.write_text(program.read_text().replace(f"{sys.prefix}/bin/", f"{venv}/bin/"))
            copy.chmod(0o755)
        else:
            copy.symlink_to(program)
    for step in (".runtime", ".tools", ".complete"):
        (venv / step).unlink(missing_ok=True)
        (venv / step).touch()
    return checkout


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    """A shell in a copy of this checkout. It has its own local clusters, but shares the downloaded binaries."""
    cache = tmp_path / "cache"
    (cache / "sandberth").mkdir(parents=True)
    (cache_directory() / "programs").mkdir(parents=True, exist_ok=True)
    (cache / "sandberth" / "programs").symlink_to(cache_directory() / "programs")
    checkout = copied_checkout(tmp_path)
    kept = {name: value for name, value in os.environ.items() if name not in ("KUBECONFIG", "MAKEFLAGS", "MAKELEVEL")}
    environment = {**kept, "XDG_CACHE_HOME": str(cache), "DEMO_OPTIONS": SMALL_DEMO, "COLUMNS": "120"}
    shell = Shell(tmp_path, checkout, environment)
    yield shell
    shell.close()
    for folder in (cache / "sandberth" / "clusters").glob("[!.]*"):
        command = [sys.executable, "-m", "sandberth", "cluster", "down", "--name", folder.name]
        subprocess.run(command, env=environment, check=True, capture_output=True, timeout=120)


def run_all(shell: Shell, page: str, *, check_numbers: bool = False) -> None:
    for block in blocks_without_kind(ROOT / page):
        place = f"{page}:{block.line}"
        answer = shell.run(block.text)
        assert answer.code == 0, f"{place}: exit code {answer.code}\n{answer.output}\n{answer.errors}"
        if block.output is None:
            continue
        differs = difference(block.output, answer.output)
        assert differs is None, f"{place}: {differs}"
        if check_numbers:
            assert explained_numbers(answer.output) == explained_numbers(block.output), f"{place}:\n{answer.output}"


def test_demo_of_the_readme_and_the_tutorial_work_in_a_checkout_and_print_the_explained_numbers(shell: Shell) -> None:
    for page in PAGES_FROM_A_CHECKOUT:
        run_all(shell, page, check_numbers=True)


def test_documentation_examples_that_need_a_running_cluster_print_the_documented_output(shell: Shell) -> None:
    assert shell.run(START).code == 0

    for page in PAGES_ON_A_CLUSTER:
        run_all(shell, page)
    for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md")):
        for each in objects(page):
            answer = shell.run(f"echo {shlex.quote(json.dumps(each))} | kubectl apply --dry-run=server -f -")
            assert (answer.code, answer.errors) == (0, ""), page
