"""Searches the commands' source for a number before a fixed plural, which would print "1 nodes"."""

import ast
import itertools
import re
from pathlib import Path

import pytest

import sandberth

PACKAGES = ("cli", "lab")
NOUNS = "CPUs|nodes|objects|Pods|pools|processes|replicas|runs|Sandboxes|sandboxes|workers|namespaces|images|files"
# Up to one word may stand between them, as in "3 ready Pods". Prepositions and verbs follow a name, not a number.
PLURAL = re.compile(rf" (?!(?:of|in|for|get|has|needs) )(?:\w+ )?(?:{NOUNS})\b")
NEVER_ONE = {
    "lab/bench/processes.py": "len(pids)",
    "lab/bench/target.py": "len(documents)",
    "lab/cluster/kind/cluster.py": "self.name",
    "lab/cluster/kind/deploy.py": "len(wanted)",
    "cli/doctor/checks/programs.py": "replicas",
    "lab/sim/text.py": "len(counts)",
}


@pytest.mark.parametrize("package", PACKAGES)
def test_no_message_of_a_command_puts_a_number_before_a_fixed_plural(package):
    root = Path(sandberth.__file__).parent
    found = [
        f"{file.relative_to(root)}:{text.lineno}: use counted() for {ast.unparse(value)}{after.value}"
        for file in (root / package).rglob("*.py")
        for text in ast.walk(ast.parse(file.read_text()))
        if isinstance(text, ast.JoinedStr)
        for value, after in itertools.pairwise(text.values)
        if isinstance(after, ast.Constant) and PLURAL.match(after.value)
        if ast.unparse(value.value) != NEVER_ONE.get(file.relative_to(root).as_posix())
    ]

    assert found == []
