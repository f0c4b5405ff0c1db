"""Runs the real Codex, Claude Code and OpenCode as docs/agents.md says, with the example key proxy and a mock model.

They run as root of the proxy's network namespace, which has no route outside.
"""

import re
import shlex
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.integration.keyproxy.bed import PROXY, ProxyBed
from tests.long.agents import guide, tool_model
from tests.long.agents.programs import PROGRAMS
from tests.long.agents.tool_model import DONE, PAGE_HOST, RESULT
from tests.support import debian

TURN_SECONDS = 600  # OpenCode takes minutes to start on a busy machine.

pytestmark = pytest.mark.timeout(TURN_SECONDS + 120)


@pytest.fixture
def proxy(tmp_path_factory):
    with ExitStack() as stack:
        bed = ProxyBed(stack, tmp_path_factory.mktemp("proxy"), debian.command_for("nginx"))
        bed.answer_to = tool_model.answer_to
        bed.start_proxy()
        yield bed


def run_agent(proxy, home, command, task):
    """Run a command in an empty home that is no git repository, with the page's variables and no other settings."""
    node = Path(shutil.which("node"))  # Codex's command is a script.
    variables = guide.variables(PROXY[0]) | {"HOME": str(home), "PATH": f"{PROGRAMS}:{node.parent}:/usr/bin:/bin"}
    return subprocess.run(
        proxy.client_command(f"{command} {shlex.quote(task)}"),
        env=variables,
        cwd=home,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=TURN_SECONDS,
        check=False,
    )


def with_model(command, model):
    changed, count = re.subn(r"--model \S+", f"--model {model}", command)
    assert count == 1
    return changed


@pytest.mark.parametrize(
    ("command", "api"),
    [
        pytest.param(guide.agent_command("OpenCode"), "anthropic", id="opencode"),
        pytest.param(guide.agent_command("Codex"), "openai", id="codex"),
        pytest.param(with_model(guide.agent_command("OpenCode"), "openai/gpt-5.4"), "openai", id="opencode-openai"),
        pytest.param(guide.agent_command("Claude Code"), "anthropic", id="claude"),
    ],
)
def test_agent_finishes_a_turn_with_a_tool_call_and_never_sees_a_key(proxy, tmp_path, command, api):
    done = run_agent(proxy, tmp_path, command, "Show your variables.")

    output = done.stdout + done.stderr
    assert done.returncode == 0, output
    assert DONE in done.stdout.decode(), output
    assert all(proxy.keys[api] in str(each.headers) for each in proxy.requests)
    bodies = b"".join(each.body for each in proxy.requests)
    assert RESULT in bodies.decode()
    assert b"OPENAI_API_KEY=" in bodies, "the model should have seen the agent's variables"

    transcripts = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file(follow_symlinks=False))
    for key in proxy.keys.values():
        assert key.encode() not in output + bodies + transcripts


def test_claude_code_tries_to_fetch_a_page_without_asking_the_models_own_host(proxy, tmp_path):
    run_agent(proxy, tmp_path, guide.agent_command("Claude Code"), f"Read {PAGE_HOST}.")

    assert proxy.unknown_names == {PAGE_HOST}
