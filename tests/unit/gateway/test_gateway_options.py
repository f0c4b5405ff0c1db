import re
from pathlib import Path

import pytest

from sandberth.gateway import options

VALID = ["--address=10.96.0.5", "--operator=10.96.0.6", "--nameserver=10.96.0.10"]
NO_ENDPOINTS = ["a.test", "a.test:0", "a.test:65536", "a.test:http", "*.a.test:80", "10.0.0.1:80", "vllm:8000"]


@pytest.mark.parametrize(
    ("argument", "advice"),
    [
        *((f"--endpoint={text}", "is not a full host name with a port") for text in NO_ENDPOINTS),
        ("--endpoint=a.test:8481", "give a.test another port"),
        ("--blocked-ranges=203.0.113.1/24", "give ranges such as"),
        ("--operator=$(SANDBERTH_FEED_SERVICE_HOST)", "create that Service"),
        ("--nameserver=dns.test", "IPv4 or IPv6 address"),
        ("--marker=/missing/folder/file", "mount an emptyDir"),
    ],
)
def test_wrong_option_is_named_with_its_fix(argument, advice, tmp_path, capsys):
    with pytest.raises(SystemExit, match="2"):
        options.parse([*VALID, f"--marker={tmp_path / 'marker'}", argument])

    message = capsys.readouterr().err.splitlines()[-1]
    assert argument.partition("=")[0] in message
    assert advice in message


@pytest.mark.parametrize(("text", "count"), [("", 0), ("203.0.113.0/24, 2001:db8::/32", 2)])
def test_blocked_ranges_are_written_as_for_the_operator(text, count, tmp_path):
    parsed = options.parse([*VALID, f"--marker={tmp_path / 'marker'}", f"--blocked-ranges={text}"])

    assert len(parsed.blocked_ranges) == count


def test_reference_lists_every_option(capsys):
    with pytest.raises(SystemExit):
        options.parse(["--help"])
    page = (Path(__file__).parents[3] / "docs/reference/commands.md").read_text()

    listed = re.findall(r"^\| `(--[a-z-]+)`", page.partition("\n## The gateway\n")[2], re.MULTILINE)

    assert set(listed) == set(re.findall(r"--[a-z-]+", capsys.readouterr().out)) - {"--help"}
