"""Tests the wire format of exec."""

import json
from typing import Any

import pytest

from sandberth.client.channels import NotStarted, end_of_input, exit_code_of, input_messages, query_of
from sandberth.client.errors import ExecError


def failure(reason: str, message: str = "", **details: Any) -> bytes:
    document = {"kind": "Status", "status": "Failure", "reason": reason, "message": message, "details": details}
    return json.dumps(document).encode()


def test_exec_splits_stdin_into_websocket_messages_of_limited_size_and_ends_it_with_a_close_message() -> None:
    pieces = list(input_messages(b"x" * 70_000))

    assert {piece[0] for piece in pieces} == {0}
    assert b"".join(piece[1:] for piece in pieces) == b"x" * 70_000
    assert max(map(len, pieces)) <= 32_769
    assert end_of_input() == b"\xff\x00"


def test_exec_url_builder_encodes_the_arguments_the_container_and_the_streams() -> None:
    query = query_of(["echo", "a b", "echo"], "main", stdin=True)

    assert [value for name, value in query if name == "command"] == ["echo", "a b", "echo"]
    assert {("container", "main"), ("stdin", "true"), ("stdout", "true"), ("stderr", "true")} <= set(query)
    assert ("stdin", "true") not in query_of(["x"], "", stdin=False)


def test_exec_exit_code_is_read_from_the_final_status_message() -> None:
    nonzero = failure("NonZeroExitCode", causes=[{"reason": "ExitCode", "message": "3"}])

    assert exit_code_of(b'{"status": "Success"}') == 0
    assert exit_code_of(nonzero) == 3


@pytest.mark.parametrize(
    ("message", "code"),
    [
        ('OCI runtime exec failed: exec: "x": executable file not found in $PATH: unknown', 127),
        ("executable file `x` not found in $PATH", 127),
        ('exec: "/x": stat /x: no such file or directory', 127),
        ('exec: "/x": permission denied', 126),
        ('exec: "/": is a directory', 126),
    ],
)
def test_command_that_cannot_start_gets_shell_exit_code_126_or_127(message: str, code: int) -> None:
    with pytest.raises(NotStarted) as raised:
        exit_code_of(failure("InternalError", message))

    assert raised.value.exit_code == code


@pytest.mark.parametrize("content", [failure("InternalError", "container not found"), b"not JSON", b"[]"])
def test_unrecognised_exec_status_raises_a_generic_exec_error(content: bytes) -> None:
    with pytest.raises(ExecError) as raised:
        exit_code_of(content)

    assert not isinstance(raised.value, NotStarted)
