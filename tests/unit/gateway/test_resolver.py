"""How the gateway's resolver treats a nameserver that leaves queries unanswered. A TimeoutError is an interruption."""

import asyncio

import dns.message
import dns.rcode
import dns.rrset
import pytest

from sandberth.gateway import lookups
from sandberth.gateway.metering import Meter

NAME = "model.test"
ADDRESS = "203.0.113.10"


@pytest.fixture
def look_up(monkeypatch):
    """Look the name up. `is_answered` gets whether a query is for the root, and how many came before it."""

    async def run(is_answered, rcode=dns.rcode.NOERROR):
        asked = []

        async def ask(_, query):
            name = query.question[0].name.to_text()
            asked.append(name)
            if not is_answered(name == ".", len(asked) - 1):
                raise TimeoutError
            response = dns.message.make_response(query)
            response.set_rcode(rcode)
            response.answer.append(dns.rrset.from_text(name, 30, "IN", "A", ADDRESS))
            return response.to_wire()

        monkeypatch.setattr(lookups, "_ask", ask)
        try:
            return await lookups.Resolver(["10.96.0.10"], is_ipv6=False).addresses(NAME, "uid", Meter(asyncio.Lock()))
        except OSError as error:
            return type(error)

    return run


@pytest.mark.parametrize("lost_queries", [1, 2])
async def test_lost_query_is_repeated_in_an_air_gapped_cluster(look_up, lost_queries):
    assert await look_up(lambda is_root, earlier: not is_root and earlier >= lost_queries) == [ADDRESS]


@pytest.mark.parametrize("lost_queries", range(8))
async def test_outage_is_never_taken_for_a_dead_domain_whenever_it_ends(look_up, lost_queries):
    assert await look_up(lambda _, earlier: earlier >= lost_queries) in ([ADDRESS], TimeoutError)


async def test_dead_domain_is_told_from_a_silent_nameserver(look_up):
    assert await look_up(lambda is_root, _: is_root) is OSError
    assert await look_up(lambda *_: False) is TimeoutError


async def test_nameserver_that_reports_a_failure_is_not_silent(look_up):
    assert await look_up(lambda is_root, _: not is_root, dns.rcode.SERVFAIL) is OSError
