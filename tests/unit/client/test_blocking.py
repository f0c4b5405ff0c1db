"""Tests the generation of the blocking client from the asynchronous client."""

from hack.generate.blocking import TARGET, blocking_client


def test_generated_blocking_client_is_up_to_date() -> None:
    assert TARGET.read_text() == blocking_client(), "run `make reference`"
