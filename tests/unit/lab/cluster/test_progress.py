import io
import sys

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
