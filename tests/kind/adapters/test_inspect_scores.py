"""What could decide a sample's score in silence on real nodes: kills between two commands, and slow name lookups."""

import asyncio
from contextlib import nullcontext
from functools import partial

import pytest

from sandberth import AsyncClient
from sandberth.frameworks.evaluations.compose import compose_plan
from sandberth.frameworks.evaluations.samples import Samples
from sandberth.frameworks.evaluations.starting import NetworkTakenError
from sandberth.frameworks.inspect_ai.framework import INSPECT
from tests.kind.squeezing import require_single_kills, squeezed

IMAGE = "sandberth:dev"
SHARED = {INSPECT.names.reserve_cpu: "false"}
# It grows on a signal, so that no command runs meanwhile.
SERVER = "import signal; signal.pthread_sigmask(signal.SIG_BLOCK, [10]); signal.sigwait([10]); x = b'1' * (400 << 20)"
# A DNS server on the loopback address answers one query for an address, and glibc asks it.
LOOKUP = r"""
import os, socket, threading
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
def answer():
    query, sender = server.recvfrom(512)
    record = b"\xc0\x0c\0\1\0\1\0\0\0\1\0\4" + socket.inet_aton("192.0.2.7")
    server.sendto(query[:2] + b"\x81\x80\0\1\0\1\0\0\0\0" + query[12:] + record, sender)
threading.Thread(target=answer, daemon=True).start()
open("/etc/resolv.conf", "w").write("nameserver 127.0.0.1\n")
print(os.environ["RES_OPTIONS"], socket.gethostbyname("own.test."))
"""


@pytest.fixture
async def samples(cluster, namespace):
    async with AsyncClient(kubeconfig=cluster.kind.kubeconfig, namespace=namespace) as client:
        yield Samples(INSPECT, client, keep_alive_seconds=120, start_seconds=120)


def start(samples, **keys):
    service = {"image": IMAGE, "entrypoint": [], "user": "root", "cpus": "0.3", "mem_reservation": "16m", **keys}
    return samples.start(partial(compose_plan, INSPECT, {"services": {"default": service}}, SHARED), "task", "sample")


@pytest.mark.parametrize("cause", ["node", "own limit"])
async def test_kill_between_two_commands_fails_the_sample_that_shares_memory_and_names_the_cause(
    cluster, samples, caplog, cause
):
    require_single_kills(cluster)
    sample = await start(samples, mem_limit="300m")
    sandbox = sample.sandbox
    await sandbox.exec(["python3", "-c", SERVER, sandbox.name], detach=True)
    await sample.look_for_earlier_kills()
    assert "killed" not in caplog.text
    pod_uid = cluster.get("Pod", sandbox.pod_name, sandbox.namespace)["metadata"]["uid"]
    find_server = partial(cluster.on_node, sandbox.node, "pgrep", "-f", f"sigwait.*{sandbox.name}", check=False)

    def is_waiting():
        status = cluster.on_node(sandbox.node, "cat", f"/proc/{find_server().stdout.strip()}/wchan", check=False)
        return "sigtimedwait" in status.stdout

    await asyncio.to_thread(cluster.wait, is_waiting, "the server waits for its signal")
    with squeezed(cluster, sandbox.node, pod_uid) if cause == "node" else nullcontext():
        cluster.on_node(sandbox.node, "kill", "-USR1", find_server().stdout.strip())
        await asyncio.to_thread(cluster.wait, lambda: not find_server().stdout, "the server is killed")
    assert (await sandbox.exec(["true"])).out_of_memory is None
    await sample.look_for_earlier_kills()

    assert ("its node ran out of memory" in sample.loss) == (cause == "node")
    assert ("either at its own limit or by its node" in sample.loss) == (cause == "own limit")


async def test_sample_that_asks_for_a_network_fails_in_a_namespace_that_isolates_it(cluster, namespace, samples):
    cluster.kubectl("label", "namespace", namespace, "sandberth.dev/minimum-network=Isolated")

    with pytest.raises(NetworkTakenError):
        await start(samples, mem_limit="64m")


async def test_dns_server_of_a_sample_without_a_network_still_answers(samples):
    sample = await start(samples, network_mode="none")

    result = await sample.sandbox.exec(["python3", "-c", LOOKUP], check=True)

    assert result.stdout == "timeout:1 attempts:1 192.0.2.7\n"
