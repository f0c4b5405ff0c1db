"""Tries whether the cluster enforces NetworkPolicies, with four short-lived Sandboxes that each run a server.

Two are open. Their connection shows that a failure to or from the `Isolated` or the `Internet` one comes from its
policy. They contact only each other and the cluster's DNS server.
"""

import asyncio
import re
from contextlib import AsyncExitStack
from ipaddress import ip_address, ip_network
from typing import Literal

from sandberth.cli.doctor.checks.finding import Finding, Severity, error, ok, warning
from sandberth.client import AsyncClient, AsyncSandbox, Forbidden, SandberthError, SandboxFields, SandboxNotPlaced
from sandberth.kube.names import ALLOW_INTERNET_LABEL, PlacedReason
from sandberth.kube.resources.checkstatus import NETWORK_CHECK_FAILED

_CHECK = "network probe"
_START_SECONDS = 120
_PORT = 8080
_STARTED_OPEN = "/dev/shm/started-open"  # noqa: S108 - It is in the Sandbox.
# A closed Sandbox is given an address, and tries it before anything else. Some plugins take a second to close it.
_SERVE = f"""
import _socket, sys
for address in sys.argv[1:]:
    first = _socket.socket(_socket.AF_INET6 if ":" in address else _socket.AF_INET)
    first.settimeout(0.9)
    if first.connect_ex((address, {_PORT})) == 0:
        open("{_STARTED_OPEN}", "w").close()
    first.close()
import signal, socket
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
both = socket.has_dualstack_ipv6()
server = socket.create_server(("", {_PORT}), family=socket.AF_INET6 if both else socket.AF_INET, dualstack_ipv6=both)
while True:
    server.accept()[0].close()
"""
# This script retries its connection for some seconds, because the server in the other Pod may not listen yet.
_CONNECT = f"""
import socket, sys, time
deadline = time.monotonic() + float(sys.argv[2])
while time.monotonic() < deadline:
    try:
        socket.create_connection((sys.argv[1], {_PORT}), 1)
    except OSError:
        time.sleep(0.2)
    else:
        print("connected")
        break
"""
_READ_START = f"import os; print(os.path.exists('{_STARTED_OPEN}'))"
_READ_RESOLVER = "print(open('/etc/resolv.conf').read())"
# This script builds its query itself, because the system's resolver would also try other servers and domains.
_ASK_DNS = r"""
import socket, sys, time
server, port, name, seconds = sys.argv[1:]
labels = b"".join(bytes([len(label)]) + label for label in name.encode().strip(b".").split(b"."))
query = bytes.fromhex("0001 0100 0001 0000 0000 0000") + labels + bytes.fromhex("00 0001 0001")
connection = socket.socket(socket.AF_INET6 if ":" in server else socket.AF_INET, socket.SOCK_DGRAM)
connection.settimeout(1)
deadline = time.monotonic() + float(seconds)
while time.monotonic() < deadline:
    try:
        connection.connect((server, int(port)))
        connection.send(query)
        connection.recv(512)
    except OSError:
        time.sleep(0.2)
    else:
        print("answered")
        break
"""
# Some clouds serve a cluster's DNS from their metadata service, which the probe must not contact.
_METADATA_RANGES = tuple(map(ip_network, ("169.254.169.0/24", "100.100.100.200", "fd00:ec2::/32", "fd20:ce::/32")))
_DNS_POLICY = 'add the policy under "Other DNS servers" in docs/other-tools.md'
_ENFORCE = "use a network plugin that enforces NetworkPolicies, and see whether another policy allows this traffic"
_PATIENT_SECONDS = 10
_BLOCKED_SECONDS = 3


async def probe_network(client: AsyncClient, image: str, placement: SandboxFields | None = None) -> list[Finding]:
    """Run the probe in the client's namespace, and delete its Sandboxes. `image` must contain python3."""
    fields: SandboxFields = {"cpu": "500m", "memory": "64Mi", "run_as": "NonRoot"}
    fields |= {"image": image, "recovery": "Never", "shutdown_after": 6 * _START_SECONDS, "shutdown_policy": "Delete"}
    fields |= placement or {}
    findings: list[Finding] = []
    try:
        async with AsyncExitStack() as stack:

            async def start(network: Literal["Open", "Internet", "Isolated"], *address: str) -> AsyncSandbox:
                fields["network"] = network
                fields["command"] = ["python3", "-S", "-c", _SERVE, *address]
                return await stack.enter_async_context(client.sandbox(prefix="probe", until=None, **fields))

            server = await start("Open")
            visitor = await start("Open")
            for sandbox in (server, visitor):
                await sandbox.wait(timeout=_START_SECONDS)
            if not await _connects(visitor, server, _PATIENT_SECONDS):
                text = f"it proves nothing, because even open Sandboxes cannot connect in namespace {server.namespace}"
                fix = "probe a namespace that has no minimum network and no policy that denies by default"
                return [error(_CHECK, text, fix)]
            isolated = await start("Isolated", server.pod_ip or "")
            internet = await start("Internet", server.pod_ip or "")
            await isolated.wait(timeout=_START_SECONDS)
            findings.append(await _try_connections("Isolated", isolated, server, visitor))
            is_allowed = await _wait_unless_forbidden(internet)
            if is_allowed:
                findings.append(await _try_connections("Internet", internet, server, visitor))
            else:
                text = f"Internet was not tried, because namespace {server.namespace} does not allow it"
                fix = f"probe a namespace that has the label {ALLOW_INTERNET_LABEL}=true"
                findings.append(Finding(Severity.SKIPPED, _CHECK, text, fix))
            findings += await _try_dns(visitor, isolated, internet if is_allowed else None)
    except Forbidden as failure:
        refusal = failure.__cause__ or failure  # The client's own advice on choosing a namespace does not apply.
        fix = "ask an administrator to run the probe, or name another namespace after --probe-network"
        findings.append(error(_CHECK, f"it could not run: {refusal}", fix))
    except SandberthError as failure:
        fix = "correct that, or choose a --probe-image with python3"
        if isinstance(failure, SandboxNotPlaced) and failure.reason == PlacedReason.NO_ELIGIBLE_NODE:
            fix = "compare --node-selector and --toleration with the nodes' labels and taints, or make room"
        elif NETWORK_CHECK_FAILED in str(failure):
            fix = 'see "Check that it works" in docs/network.md'
        findings.append(error(_CHECK, f"it could not run: {failure}", fix))
    return findings


async def _wait_unless_forbidden(internet: AsyncSandbox) -> bool:
    """Wait until the Sandbox is ready, or return False. Only the operator knows whether its options allow Internet."""
    for _ in range(_START_SECONDS):
        try:
            await internet.wait(timeout=_START_SECONDS, placed_within=1)
        except SandboxNotPlaced as failure:
            if failure.reason == PlacedReason.INTERNET_NOT_ALLOWED:
                return False
        else:
            return True
    await internet.wait(timeout=1)
    return True


async def _try_connections(network: str, closed: AsyncSandbox, server: AsyncSandbox, visitor: AsyncSandbox) -> Finding:
    subject = f"an {network} Sandbox on {closed.node}"
    if not await _connects(closed, closed, _PATIENT_SECONDS):
        text = f"it proves nothing, because {subject} cannot connect to its own server"
        return error(_CHECK, text, f"see whether the --probe-image can serve on port {_PORT}")
    outgoing, incoming = await asyncio.gather(
        _connects(closed, server, _BLOCKED_SECONDS), _connects(visitor, closed, _BLOCKED_SECONDS)
    )
    if leaks := [text for text, leaked in (("reached an open one", outgoing), ("was reached", incoming)) if leaked]:
        fix = _ENFORCE
        if network == "Internet" and outgoing:
            fix = f"if {server.pod_ip} is public, add the Pods' range to the operator's --blocked-ranges; or else {fix}"
        return error(_CHECK, f"{subject} {' and '.join(leaks)}", fix)
    if "True" in (await closed.exec(["python3", "-c", _READ_START], check=True)).stdout:
        text = f"closed Sandboxes start open: the first connection of {subject} reached an open one, and may last"
        fix = "start untrusted code with exec, seconds after the start, or use a plugin that closes Pods at once"
        return warning(_CHECK, text, fix)
    return ok(_CHECK, f"{subject} is cut off from other Pods in both directions, and open ones connect")


async def _try_dns(visitor: AsyncSandbox, isolated: AsyncSandbox, internet: AsyncSandbox | None) -> list[Finding]:
    settings = (await visitor.exec(["python3", "-c", _READ_RESOLVER], check=True)).stdout
    server = re.search(r"^nameserver\s+(\S+)", settings, re.MULTILINE)
    domain = re.search(r"^search\b.*?\s(svc\.\S+)", settings, re.MULTILINE)
    if server is None or domain is None or not _may_contact(server[1]):
        text = "DNS was not tried, because Pods use a public or metadata address for it, or no DNS of the cluster"
        fix = f"look up a name in an Internet Sandbox yourself; if that fails, {_DNS_POLICY}"
        return [Finding(Severity.SKIPPED, _CHECK, text, fix)]
    address = server[1]
    name = f"kubernetes.default.{domain[1]}"

    async def is_answered(sandbox: AsyncSandbox, seconds: int) -> bool:
        result = await sandbox.exec(["python3", "-c", _ASK_DNS, address, "53", name, str(seconds)], check=True)
        return "answered" in result.stdout

    if not await is_answered(visitor, _PATIENT_SECONDS):
        text = f"the DNS server {address} does not answer even an open Sandbox"
        return [warning(_CHECK, text, "repair the cluster's DNS, or probe a namespace whose policies allow it")]
    findings = []
    if await is_answered(isolated, _BLOCKED_SECONDS):
        text = f"the DNS server {address} answers an Isolated Sandbox, which can therefore send data out in queries"
        fix = "see whether another policy allows DNS; a cache on the node needs a firewall rule of your network plugin"
        findings.append(warning(_CHECK, text, fix))
    if internet is None:
        return findings
    if await is_answered(internet, _PATIENT_SECONDS):
        return [*findings, ok(_CHECK, f"the DNS server {address} answers an Internet Sandbox")]
    text = f"the DNS server {address} does not answer an Internet Sandbox, as happens with NodeLocal DNSCache"
    return [*findings, error(_CHECK, text, f"{_DNS_POLICY}, with cidr: {ip_network(address)}")]


def _may_contact(server: str) -> bool:
    try:
        address = ip_address(server)
    except ValueError:
        return False
    return not address.is_global and not any(address in each for each in _METADATA_RANGES)


async def _connects(source: AsyncSandbox, target: AsyncSandbox, seconds: int) -> bool:
    result = await source.exec(["python3", "-c", _CONNECT, target.pod_ip or "", str(seconds)], check=True)
    return "connected" in result.stdout
