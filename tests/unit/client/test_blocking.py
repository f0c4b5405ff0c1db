"""Tests the generation of the blocking client from the asynchronous client."""

import inspect
import re

import pytest

from hack.generate.blocking import TARGET, blocking_client
from sandberth.client import AsyncClient, AsyncSandbox, Client, Sandbox


def test_generated_blocking_client_is_up_to_date() -> None:
    assert TARGET.read_text() == blocking_client(), "run `make reference`"


@pytest.mark.parametrize(
    "method",
    [AsyncClient.open, AsyncClient.map, AsyncSandbox.exec, Client.open, Client.map, Sandbox.exec],
    ids=lambda method: method.__qualname__,
)
def test_docstring_lists_each_parameter_in_order(method):
    listed = re.findall(r"^    \**(\w+): ", inspect.getdoc(method), re.MULTILINE)

    assert ["self", *listed] == list(inspect.signature(method).parameters)
