import pytest

from hack.assignments import main, parallel_assignments


@pytest.mark.parametrize(
    "line",
    [
        "a, b = x, y",
        "a, b = (x, y)",
        "[a, b] = [x, y]",
        "old, self.items = self.items, []",
        "a, b = b, a + b",
        "a, b = (x, y) if c else pair",
        "a, b = pair if c else (x, y)",
        "a, b = pair = f()",
    ],
)
def test_parallel_assignment_is_found(line):
    assert parallel_assignments(f"def f():\n    {line}\n") == [2]


@pytest.mark.parametrize("line", ["a, b = b, a", "v[i], v[-1] = v[-1], v[i]", "a, b = pair", "a, b = f()", "a = x, y"])
def test_swapping_packing_and_unpacking_are_allowed(line):
    assert parallel_assignments(line) == []


def test_check_fails_and_names_the_line_in_a_file_with_a_byte_order_mark_and_crlf(tmp_path, capsys):
    file = tmp_path / "package" / "module.py"
    file.parent.mkdir()
    file.write_bytes(b"\xef\xbb\xbfx = 1\r\na, b = x, 2\r\n")

    assert main([str(tmp_path)]) == 1
    assert capsys.readouterr().out.startswith(f"{file}:2: parallel assignment")
