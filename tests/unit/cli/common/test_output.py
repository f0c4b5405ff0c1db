"""Tests command output: names are never cut, pipes get no colour, and control characters are escaped."""

import json
import re
import sys

import pytest
import yaml

from sandberth.cli.common.output import Cell, Column, Output, Styled, print_answer, print_document, print_table

COLUMNS = (Column("NAME"), Column("CPU", is_number=True), Column("REASON", folds=True), Column("IP", is_wide=True))
LONG = "no node has room for it, " * 8
ROWS = (("box-of-a-user-with-a-long-name-0001", "2", Styled(LONG, "red"), "10.0.0.1"), ("b", "16", None, None))


class Terminal:
    def __init__(self, monkeypatch: pytest.MonkeyPatch, width: int) -> None:
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        for name in ("NO_COLOR", "FORCE_COLOR", "TTY_INTERACTIVE"):
            monkeypatch.delenv(name, raising=False)
        monkeypatch.setenv("COLUMNS", str(width))
        monkeypatch.setenv("TERM", "xterm-256color")


def test_cli_piped_table_has_one_line_per_row_without_colour_or_trailing_spaces(
    capsys: pytest.CaptureFixture[str],
) -> None:
    print_table(COLUMNS, ROWS)

    header, first, second = capsys.readouterr().out.splitlines()
    assert header == "NAME                                 CPU  REASON"
    assert first == f"box-of-a-user-with-a-long-name-0001    2  {LONG.strip()}"
    assert second == "b                                     16  -"


def test_wide_output_format_shows_the_extra_table_columns(capsys: pytest.CaptureFixture[str]) -> None:
    print_answer(Output.WIDE, COLUMNS, ROWS, {}, ())

    assert [line.split()[-1] for line in capsys.readouterr().out.splitlines()] == ["IP", "10.0.0.1", "-"]


def test_cli_table_is_coloured_on_a_terminal(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    Terminal(monkeypatch, 120)

    print_table(COLUMNS, ROWS)

    assert "\x1b[31m" in capsys.readouterr().out


def test_no_color_variable_disables_table_colours(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    Terminal(monkeypatch, 120)
    monkeypatch.setenv("NO_COLOR", "1")

    print_table(COLUMNS, ROWS)

    assert "\x1b[3" not in capsys.readouterr().out


def test_cli_table_aligns_double_width_characters(capsys: pytest.CaptureFixture[str]) -> None:
    print_table((Column("A"), Column("B")), [("箱", "1"), ("abc", "2")])

    assert capsys.readouterr().out.splitlines() == ["A    B", "箱   1", "abc  2"]


def test_colours_do_not_change_table_alignment(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    rows: list[tuple[Cell, ...]] = [(Styled("a", "red"), Styled("1", "bold green")), ("abc", "22")]
    columns = (Column("A"), Column("B", is_number=True))
    print_table(columns, rows)
    plain = capsys.readouterr().out
    Terminal(monkeypatch, 120)

    print_table(columns, rows)

    coloured = capsys.readouterr().out
    assert re.sub(r"\x1b\[[0-9;]*m", "", coloured) == plain != coloured


@pytest.mark.parametrize("width", [20, 60, 80])
def test_cli_narrow_terminal_wraps_long_text_and_keeps_names_whole(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], width: int
) -> None:
    Terminal(monkeypatch, width)
    monkeypatch.setenv("NO_COLOR", "1")

    print_table((Column("NAME"), Column("REASON", folds=True)), [(ROWS[0][0], LONG)])

    lines = capsys.readouterr().out.replace("\x1b[1m", "").replace("\x1b[0m", "").splitlines()[1:]
    assert lines[0].startswith(str(ROWS[0][0]))
    assert "".join(line[35:] for line in lines).replace(" ", "") == LONG.replace(" ", "")


def test_cli_output_escapes_control_characters_and_does_not_interpret_markup(
    capsys: pytest.CaptureFixture[str],
) -> None:
    print_answer(Output.TABLE, (Column("NAME"),), [("[red]x[/red]\x1b[2J\n:smile:",)], {}, ())
    print_answer(Output.NAME, (), (), {}, ["a\x1b]0;title\x07"])

    table, name = capsys.readouterr().out.splitlines()[1:]
    assert table == "[red]x[/red]\\x1b[2J\\n:smile:"
    assert name == "a\\x1b]0;title\\x07"


def test_json_and_yaml_output_encode_the_terminal_escape_byte_without_changing_the_data(
    capsys: pytest.CaptureFixture[str],
) -> None:
    document = {"b": [1, None, "no", "é\x1b[2J"], "a": {}}

    print_document(document, Output.JSON)
    as_json = capsys.readouterr().out
    print_document(document, Output.YAML)
    as_yaml = capsys.readouterr().out

    assert json.loads(as_json) == yaml.safe_load(as_yaml) == document
    assert "\x1b" not in as_json + as_yaml
