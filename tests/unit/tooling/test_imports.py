"""Tests what the package exports, and that light commands avoid heavy imports."""

import subprocess
import sys
from pathlib import Path

import pytest

import sandberth.client

ROOT = Path(__file__).parents[3]
HEAVY = ("kopf", "kubernetes", "aiohttp")
LIST_HEAVY = f"import sys; print([name for name in {HEAVY} if name in sys.modules], file=sys.stderr)"


def run_python(code: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "module", ["sandberth", "sandberth.core", "sandberth.core.placement.bestofk", "sandberth.flags"]
)
def test_core_modules_do_not_import_kopf_kubernetes_or_aiohttp(module: str) -> None:
    done = run_python(f"import {module}; {LIST_HEAVY}")

    assert done.returncode == 0, done.stderr
    assert done.stderr.strip() == "[]"


def test_adapter_for_harbor_says_how_to_install_harbor_if_that_is_missing() -> None:
    done = run_python("import sandberth.frameworks.harbor")

    assert "Harbor is not installed. Run pip install '.[harbor]'" in done.stderr


def test_node_reporter_does_not_import_heavy_libraries() -> None:
    heavy = (*HEAVY, "pydantic", "uvloop", "typer", "rich", "prometheus_client")

    done = run_python(f"import sandberth.reporter.kubelet_process, sys; print(set({heavy}) & sys.modules.keys())")

    assert done.stdout.strip() == "set()", done.stderr


@pytest.mark.parametrize(
    "arguments",
    [
        ["--help"],
        ["version", "--client"],
        ["completion", "bash"],
        *([name, "--help"] for name in ("list", "wait", "doctor")),
    ],
)
@pytest.mark.slow
def test_help_commands_do_not_import_kopf_kubernetes_or_aiohttp(arguments: list[str]) -> None:
    code = f"""
import atexit, sys
from sandberth.cli import main
sys.argv = ["sandberth", *{arguments}]
atexit.register(lambda: print([name for name in {HEAVY} if name in sys.modules], file=sys.stderr))
main()
"""

    done = run_python(code)

    assert done.returncode == 0, done.stderr
    assert "andberth" in done.stdout
    assert done.stderr.strip() == "[]"


@pytest.mark.parametrize(
    ("command", "mode", "module"),
    [
        ("list", "all", "sandboxes.listing"),
        ("doctor", "all", "doctor.command"),
        ("simulate", "normal", "lab.simulate"),
        ("operator", "normal", "components.operator"),
    ],
)
@pytest.mark.slow
def test_command_loads_no_other_command_and_makes_all_imports_lazy_only_if_that_is_safe(
    command: str, mode: str, module: str
) -> None:
    modules = ("sandboxes.listing", "doctor.command", "lab.simulate", "components.operator")
    code = f"""
import atexit, sys
from sandberth.cli import main
sys.argv = ["sandberth", "{command}", "--help"]
loaded = lambda: [name for name in {modules} if "sandberth.cli." + name in sys.modules]
atexit.register(lambda: print(sys.get_lazy_imports(), *loaded(), file=sys.stderr))
main()
"""

    assert run_python(code).stderr.split() == [mode, module]


@pytest.mark.slow
def test_python_client_neither_imports_kopf_or_kubernetes_nor_makes_imports_lazy() -> None:
    done = run_python(
        f"from sandberth import AsyncClient, Client, SandboxNotPlaced; {LIST_HEAVY}; print(sys.get_lazy_imports())"
    )

    assert done.stdout == "normal\n", done.stderr
    assert done.stderr.strip() == "['aiohttp']"


@pytest.mark.slow
def test_python_client_logs_only_if_logging_is_configured() -> None:
    warn = "import logging, sandberth.client; logging.getLogger('sandberth.kube.api.informer').warning('a break')"

    assert run_python(warn).stderr == ""
    assert "a break" in run_python(f"import logging; logging.basicConfig(); {warn}").stderr


def test_package_exports_every_public_client_name_and_rejects_unknown_names() -> None:
    for name in sandberth.client.__all__:
        assert getattr(sandberth, name) is getattr(sandberth.client, name)
    with pytest.raises(AttributeError, match="has no attribute 'Klient'"):
        sandberth.Klient  # noqa: B018
