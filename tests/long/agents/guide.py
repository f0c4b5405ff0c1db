"""Reads from docs/agents.md how to run an agent behind the key proxy."""

import re
import subprocess
from itertools import pairwise
from pathlib import Path

from tests.support.documents import commands

PAGE = Path(__file__).parents[3] / "docs/agents.md"
HEADING = "Keep the key outside"


def agent_command(agent):
    """Return the shell command that ends the agent's item of the list."""
    (command,) = re.findall(rf"^- \*\*{agent}\*\* .*`([^`]+)`$", PAGE.read_text(), re.MULTILINE)
    return command


def variables(proxy_address):
    """Return the variables that the page's `sandberth run` sets, if the proxy's Service has this address."""
    (find_proxy,) = commands(PAGE, HEADING, r"proxy=\S+")
    (run,) = commands(PAGE, HEADING, "sandberth run")
    script = f"""
        kubectl() {{ echo {proxy_address}; }}
        sandberth() {{ printf '%s\\n' "$@"; }}
        {find_proxy}
        {run}
    """
    arguments = subprocess.check_output(["sh", "-ec", script], text=True).splitlines()
    return dict(value.split("=", 1) for option, value in pairwise(arguments) if option == "-e")
