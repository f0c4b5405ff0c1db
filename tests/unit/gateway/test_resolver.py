"""How the gateway's resolver treats a nameserver that leaves queries unanswered."""

import dns.message
import dns.rrset
import pytest

from sandberth.gateway import lookups

NAME = "model.test"
ADDRESS = "203.0.113.10"


@pytest.fixture
def resolver(monkeypatch):
    """Make a resolver whose nameserver loses the first queries for the name, and may never answer for the root."""

    def make(*, lost_queries, knows_root):
        asked = []

        async def ask(_, query):
            name = query.question[0].name.to_text()
            asked.append(name)
            is_answered = knows_root if name == "." else asked.count(name) > lost_queries
            if not is_answered:
                raise TimeoutError
            response = dns.message.make_response(query)
            response.answer.append(dns.rrset.from_text(name, 30, "IN", "A", ADDRESS))
            return response.to_wire()

        monkeypatch.setattr(lookups, "_ask", ask)
        return lookups.Resolver(["10.96.0.10"], is_ipv6=False)

    return make


@pytest.mark.parametrize("lost_queries", [1, 2])
async def test_lost_query_is_repeated_in_an_air_gapped_cluster(resolver, lost_queries):
    assert await resolver(lost_queries=lost_queries, knows_root=False).addresses(NAME, "uid") == [ADDRESS]


@pytest.mark.parametrize(("knows_root", "error"), [(True, OSError), (False, TimeoutError)])
async def test_dead_domain_is_told_from_a_silent_nameserver(resolver, knows_root, error):
    with pytest.raises(error) as caught:
        await resolver(lost_queries=100, knows_root=knows_root).addresses(NAME, "uid")

    assert caught.type is error
