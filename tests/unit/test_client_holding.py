"""The token after a command's output is found and removed, however the output is split."""

from hypothesis import given
from hypothesis import strategies as st

from sandberth.client.holding import Hold


@given(st.lists(st.sampled_from([b"\x1e", b"\x1emar", b"1", b"\xff\n"])).map(b"".join), st.integers(1, 40))
def test_only_the_token_is_removed(output, size):
    hold, stream = Hold("mark", stdin=True), output + b"\x1emark0000000042"

    pieces = [hold.without_token(stream[start : start + size]) for start in range(0, len(stream), size)]

    assert (b"".join(pieces), hold.pid) == (output, 42)


def test_a_prompt_is_not_held_back():
    assert Hold("mark", stdin=True).without_token(b"name: m") == b"name: m"
