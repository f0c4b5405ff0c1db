"""Tests the generation of the blocking client from the asynchronous client."""

import pytest

from hack.generate.blocking import TARGET, blocking_client


@pytest.mark.slow
def test_generated_blocking_client_is_up_to_date() -> None:
    assert TARGET.read_text() == blocking_client(), "run `make reference`"
