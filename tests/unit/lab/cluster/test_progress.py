import io
import sys

import pytest

from sandberth.lab.cluster.progress import Progress


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_quiet_step_on_a_terminal_swallows_no_other_output(monkeypatch, capsys):
    monkeypatch.setenv("TERM", "xterm")
    terminal = Terminal()

    with Progress(terminal, quiet=True).step("building"):
        print("a warning", file=sys.stderr)

    assert capsys.readouterr().err == "a warning\n"
    assert terminal.getvalue() == ""


def test_step_on_a_terminal_that_cannot_draw_bars_is_announced_by_a_line(monkeypatch):
    monkeypatch.setenv("TERM", "dumb")
    terminal = Terminal()

    with Progress(terminal).step("building"):
        assert terminal.getvalue() == "building ...\n"


@pytest.mark.parametrize("variable", ["FORCE_COLOR", "TTY_COMPATIBLE"])
@pytest.mark.parametrize(("stream_class", "has_bar"), [(io.StringIO, False), (Terminal, True)])
def test_step_draws_a_bar_only_on_a_terminal_even_if_colour_is_forced(monkeypatch, variable, stream_class, has_bar):
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv(variable, "1")
    stream = stream_class()

    with Progress(stream).step("building"):
        pass

    assert ("\x1b" in stream.getvalue()) == has_bar
