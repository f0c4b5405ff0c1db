"""Tests how a task's list of hosts becomes a plan, under Inspect, inspect-harbor and Harbor."""

import pytest

from sandberth.frameworks.evaluations.compose import compose_plan
from sandberth.frameworks.evaluations.hostlists import with_phases
from sandberth.frameworks.evaluations.plan import ConfigError
from sandberth.frameworks.inspect_ai.framework import INSPECT
from sandberth.frameworks.inspect_ai.harbortasks import with_harbor_network
from tests.support.inspect_fakes import ACCEPTING

PUBLIC = ["*"]
CLOSED = []
MODEL = ["model.example"]
LISTING = {"network_mode": "allowlist", "allowed_hosts": MODEL}


def plan(extension=None, variables=None, key="x-inspect_k8s_sandbox", **keys):
    services = {"default": {"image": "a:1", **keys}}
    return compose_plan(INSPECT, {"services": services, key: extension}, variables or {})


def network(planned):
    return planned.fields.get("network"), planned.fields.get("allowed_hosts")


@pytest.mark.parametrize("key", INSPECT.domains_keys)
@pytest.mark.parametrize("variables", [{}, ACCEPTING])
def test_allowed_domains_become_the_list_as_it_is_stored(key, variables):
    planned = plan({"allow_domains": ["PyPI.org.", "*.debian.org", "pypi.org"]}, variables, key)

    assert network(planned) == ("Hosts", ["pypi.org", "*.debian.org"])
    assert not planned.warnings


def test_extension_under_both_of_its_names_is_rejected():
    document = {"services": {"default": {"image": "a:1"}}, "x-inspect_k8s_sandbox": {}, "x-k8s": {}}

    with pytest.raises(ConfigError, match="remove one"):
        compose_plan(INSPECT, document, {})


@pytest.mark.parametrize(
    ("extension", "keys", "problem"),
    [
        ({"allow_domains": ["192.0.2.1"]}, {}, "is an address"),
        ({"allow_domains": ["192.0.2.0/24"]}, {}, "is an address or a range"),
        ({"allow_domains": ["a.example:22"]}, {}, "has a port"),
        ({"allow_domains": ["api-*.example.org"]}, {}, "is not a host name"),
        ({"allow_domains": ["a.example", "*"]}, {}, "ports 80 and 443"),
        ({"allow_domains": [f"a{index}.example" for index in range(501)]}, {}, "more than 500"),
        ({"allow_domains": ["a.example"], "allow_entities": ["world"]}, {}, "allow_entities is not supported"),
        ({"allow_domains": ["*.a.example"]}, {"extra_hosts": ["b.a.example=192.0.2.1"]}, "extra_hosts"),
    ],
)
def test_domains_that_the_gateway_cannot_serve_are_rejected_or_give_the_internet(extension, keys, problem):
    with pytest.raises(ConfigError, match=f"allow_domains cannot be enforced.*{problem}.*ACCEPT_DIFFERENCES"):
        plan(extension, **keys)

    accepted = plan(extension, ACCEPTING, **keys)
    assert network(accepted) == ("Internet", None)
    assert len(accepted.warnings) == 1


@pytest.mark.parametrize(
    ("extension", "expected"),
    [
        ({"allow_domains": MODEL, "allow_ports": [22]}, ("Hosts", MODEL)),
        ({"allow_domains": [], "allow_entities": ["world"]}, ("Isolated", None)),
    ],
)
def test_other_key_beside_the_domains_is_a_difference_that_opens_nothing(extension, expected):
    with pytest.raises(ConfigError, match=r"x-inspect_k8s_sandbox\.allow_(ports|entities) is not supported"):
        plan(extension)

    assert network(plan(extension, ACCEPTING)) == expected


def test_extension_without_domains_is_ignored_as_under_docker():
    assert network(plan({"allow_entities": ["world"]})) == (None, None)


@pytest.mark.parametrize(
    ("phases", "expected"),
    [
        ([PUBLIC, PUBLIC], (None, None)),
        ([CLOSED, CLOSED], ("Isolated", None)),
        ([MODEL, MODEL], ("Hosts", MODEL)),
        ([CLOSED, MODEL, CLOSED], ("Hosts", [])),
        ([CLOSED, ["localhost", "127.0.0.1", "::1", "default"]], ("Isolated", None)),
    ],
)
def test_task_uses_the_gateway_only_if_a_phase_needs_it(phases, expected):
    planned = with_phases(INSPECT, plan(), phases)

    assert network(planned) == expected
    assert not planned.may_drop_list


@pytest.mark.parametrize("phases", [[PUBLIC, MODEL], [PUBLIC, CLOSED], [MODEL, MODEL, PUBLIC]])
def test_public_phase_beside_a_limited_one_is_a_difference(phases):
    with pytest.raises(ConfigError, match=r"public phases.*ACCEPT_DIFFERENCES"):
        with_phases(INSPECT, plan(), phases)

    accepted = with_phases(INSPECT, plan(variables=ACCEPTING), phases)
    assert network(accepted) == ("Hosts", phases[0])
    assert len(accepted.warnings) == 1


def test_address_in_a_later_phase_is_rejected_even_if_differences_are_accepted():
    with pytest.raises(ConfigError, match=r"agent's model.*is an address"):
        with_phases(INSPECT, plan(variables=ACCEPTING), [CLOSED, ["192.0.2.1"]])


def test_no_list_opens_a_compose_file_that_has_no_network():
    closed = plan(network_mode="none")

    assert network(with_phases(INSPECT, closed, [PUBLIC, MODEL])) == ("Isolated", None)
    assert network(with_harbor_network(closed, {"harbor_config": {"environment": LISTING}})) == ("Isolated", None)


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        (None, (None, None)),
        ({"environment": {"network_mode": "public"}, "agent": {"network_mode": None}}, (None, None)),
        ({"environment": LISTING, "agent": LISTING, "verifier": {"network_mode": None}}, ("Hosts", MODEL)),
        ({"environment": {"network_mode": "allowlist", "allowed_hosts": None}}, ("Isolated", None)),
    ],
)
def test_list_that_inspect_harbor_drops_is_taken_from_the_metadata(config, expected):
    assert network(with_harbor_network(plan(), {"harbor_config": config})) == expected


@pytest.mark.parametrize("phase", ["agent", "verifier"])
@pytest.mark.parametrize("policy", [LISTING, {"network_mode": "no-network"}])
def test_phase_that_inspect_harbor_ignores_is_a_difference(phase, policy):
    metadata = {"harbor_config": {"environment": {"network_mode": "public"}, phase: policy}}

    with pytest.raises(ConfigError, match=rf"\[{phase}\].*ACCEPT_DIFFERENCES"):
        with_harbor_network(plan(), metadata)

    assert len(with_harbor_network(plan(variables=ACCEPTING), metadata).warnings) == 1


@pytest.mark.parametrize(
    ("verifier", "expected"),
    [
        ({"network_mode": "no-network"}, ("Hosts", MODEL)),
        ({"network_mode": "allowlist", "allowed_hosts": ["pypi.org"]}, ("Hosts", [*MODEL, "pypi.org"])),
        ({"network_mode": "public"}, ("Internet", None)),
    ],
)
def test_accepting_an_ignored_phase_gives_the_hosts_of_all_phases(verifier, expected):
    metadata = {"harbor_config": {"environment": LISTING, "verifier": verifier}}

    assert network(with_harbor_network(plan(variables=ACCEPTING), metadata)) == expected
    assert network(with_harbor_network(plan(variables=ACCEPTING, network_mode="none"), metadata)) == ("Isolated", None)
