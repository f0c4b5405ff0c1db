"""Tests what `doctor --probe-network` concludes on clusters that `tests/kind` cannot provide."""

import socket
import subprocess
import sys
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import pytest

from sandberth.cli.doctor.checks import probe
from sandberth.cli.doctor.checks.finding import Severity
from sandberth.client import SandboxNotPlaced
from sandberth.kube import names

OK, SKIPPED, WARNING, ERROR = Severity


@dataclass
class FakeCluster:
    """Stands in for the client. `leaks` holds the networks, from and to, between which the plugin blocks nothing."""

    allows_internet: bool = True
    has_node: bool = True
    starts_open: str = ""
    leaks: tuple[tuple[str, str], ...] = ()
    dns_server: str = "10.96.0.10"
    dns_answers: tuple[str, ...] = ("Open", "Internet")
    sandboxes: dict[str, FakeSandbox] = field(default_factory=dict)
    contacted: set[str] = field(default_factory=set)

    @asynccontextmanager
    async def sandbox(self, *, network, **_):
        address = f"10.0.0.{len(self.sandboxes)}"
        self.sandboxes[address] = FakeSandbox(self, network, address)
        yield self.sandboxes[address]


@dataclass
class FakeSandbox:
    cluster: FakeCluster
    network: str
    pod_ip: str
    namespace = "team"
    node = "node-a"

    async def wait(self, **_):
        if not self.cluster.has_node:
            raise SandboxNotPlaced("team", "probe", "waits", reason=names.PlacedReason.NO_ELIGIBLE_NODE)
        if self.network == "Internet" and not self.cluster.allows_internet:
            raise SandboxNotPlaced("team", "probe", "waits", reason=names.PlacedReason.INTERNET_NOT_ALLOWED)

    async def exec(self, command, **_):
        cluster = self.cluster
        if command[2] == probe._READ_START:
            return SimpleNamespace(stdout=str(cluster.starts_open == self.network))
        if not command[3:]:
            return SimpleNamespace(stdout=f"search team.svc.lab svc.lab lab\nnameserver {cluster.dns_server}\n")
        cluster.contacted.add(command[3])
        if command[3] == cluster.dns_server:
            assert "kubernetes.default.svc.lab" in command
            return SimpleNamespace(stdout="answered" if self.network in cluster.dns_answers else "")
        target = cluster.sandboxes[command[3]]
        connects = target is self or (self.network, target.network) in (("Open", "Open"), *cluster.leaks)
        return SimpleNamespace(stdout="connected" if connects else "")


async def only_problem(cluster):
    (finding,) = (each for each in await probe.probe_network(cluster, "python") if each.severity is not OK)
    return finding


async def test_probe_passes_both_closed_networks_and_dns_on_a_healthy_cluster():
    cluster = FakeCluster()

    findings = await probe.probe_network(cluster, "python")

    assert [each.severity for each in findings] == [OK, OK, OK]
    assert cluster.contacted <= {*cluster.sandboxes, cluster.dns_server}


@pytest.mark.parametrize(
    ("cluster", "severity", "words"),
    [
        (FakeCluster(leaks=(("Isolated", "Open"),)), ERROR, "an Isolated Sandbox on node-a reached an open one"),
        (FakeCluster(leaks=(("Open", "Isolated"),)), ERROR, "an Isolated Sandbox on node-a was reached"),
        (FakeCluster(leaks=(("Internet", "Open"),)), ERROR, "--blocked-ranges"),
        (FakeCluster(leaks=(("Open", "Internet"),)), ERROR, "an Internet Sandbox on node-a was reached"),
        (FakeCluster(starts_open="Isolated"), WARNING, "closed Sandboxes start open"),
        (FakeCluster(has_node=False), ERROR, "--toleration"),
        (FakeCluster(allows_internet=False), SKIPPED, f"{names.ALLOW_INTERNET_LABEL}=true"),
        (FakeCluster(dns_answers=()), WARNING, "does not answer even an open Sandbox"),
        (FakeCluster(dns_answers=("Open", "Internet", "Isolated")), WARNING, "answers an Isolated Sandbox"),
        (FakeCluster(dns_answers=("Open",), dns_server="169.254.20.10"), ERROR, "cidr: 169.254.20.10/32"),
        (FakeCluster(dns_answers=("Open",), dns_server="fd00::a"), ERROR, "cidr: fd00::a/128"),
    ],
)
async def test_probe_names_each_problem_and_its_fix(cluster, severity, words):
    finding = await only_problem(cluster)

    assert finding.severity is severity
    assert words in f"{finding.message} {finding.fix}"


@pytest.mark.parametrize("server", ["169.254.169.254", "fd00:ec2::253", "168.63.129.16", "8.8.8.8", "unreadable"])
async def test_probe_does_not_contact_a_dns_server_with_a_public_or_metadata_address(server):
    cluster = FakeCluster(dns_server=server)

    finding = await only_problem(cluster)

    assert finding.severity is SKIPPED
    assert cluster.contacted <= cluster.sandboxes.keys()


async def test_fix_for_missing_dns_names_a_section_of_the_manual():
    finding = await only_problem(FakeCluster(dns_answers=("Open",)))

    heading = finding.fix.split('"')[1]
    assert f"## {heading}\n" in (Path(__file__).parents[4] / "docs/other-tools.md").read_text()


@pytest.mark.slow
def test_dns_script_repeats_a_valid_query_until_it_is_answered():
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        server.settimeout(30)
        command = [sys.executable, "-c", probe._ASK_DNS, *map(str, server.getsockname()), "a.svc.lab.", "30"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as script:
            server.recv(512)
            query, sender = server.recvfrom(512)
            server.sendto(query, sender)

            assert script.communicate()[0] == "answered\n"
    assert query[4:] == b"\0\1\0\0\0\0\0\0\1a\3svc\3lab\0\0\1\0\1"
