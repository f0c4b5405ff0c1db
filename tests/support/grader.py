"""Loads the grader that the Python guide shows."""

from pathlib import Path
from types import SimpleNamespace

PAGE = Path(__file__).parents[2] / "docs/python.md"
RIGHT = "a, b = map(int, input().split()); print(a * b)"


def grader_of_the_guide(folder="/tmp"):
    """Return the function `grade`, which writes its files to `folder`."""
    section = PAGE.read_text().partition("## Grade programs")[2]
    example = section.partition("```python\n")[2].partition("```")[0]
    names = {"client": SimpleNamespace(map=lambda *_, **__: []), "programs": []}
    exec(example.replace("/tmp/", f"{folder}/"), names)
    return names["grade"]
