"""Rejects parallel assignments such as `a, b = x, y`, for which Ruff has no rule: `python -m hack.assignments PATH...`.

A swap is allowed, and so is unpacking one value, as in `key, value = pair`.
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

_SEQUENCES = (ast.Tuple, ast.List)


def parallel_assignments(source: str | bytes) -> list[int]:
    """Return the numbers of the lines on which one begins."""
    assignments = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Assign))
    return sorted(assignment.lineno for assignment in assignments if _is_parallel(assignment))


def _is_parallel(assignment: ast.Assign) -> bool:
    unpacked = [target for target in assignment.targets if isinstance(target, _SEQUENCES)]
    if not unpacked:
        return False
    if len(assignment.targets) > 1:
        return True  # a, b = pair = x
    return _lists_values(assignment.value) and not _is_swap(unpacked[0], assignment.value)


def _lists_values(value: ast.expr) -> bool:
    if isinstance(value, ast.IfExp):
        return _lists_values(value.body) or _lists_values(value.orelse)
    return isinstance(value, _SEQUENCES)


def _is_swap(target: ast.Tuple | ast.List, value: ast.expr) -> bool:
    if not isinstance(value, _SEQUENCES):
        return False
    return sorted(map(ast.unparse, target.elts)) == sorted(map(ast.unparse, value.elts))


def _python_files(paths: list[str]) -> Iterator[Path]:
    for path in map(Path, paths):
        if path.is_dir():
            yield from sorted(path.rglob("*.py"))
        else:
            yield path


def main(paths: list[str]) -> int:
    places = [f"{file}:{line}" for file in _python_files(paths) for line in parallel_assignments(file.read_bytes())]
    for place in places:
        print(f"{place}: parallel assignment; give each value a line of its own")
    return 1 if places else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
