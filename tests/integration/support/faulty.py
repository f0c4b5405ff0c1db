"""An operator behind a proxy that injects faults. It replaces the operator that the other tests share."""

import ssl
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.harness import OperatorProgram, operator_program, wait_for
from tests.long.chaos.programs import kubeconfig_through
from tests.long.chaos.proxy import Proxy, ProxyThread

STREAMS = Counter(["pods", "sandboxes", "sandboxpools", "nodes", "nodecapacities", "configmaps"])
# The operator has a separate watch for each of its two NetworkPolicies.
STREAMS += Counter(namespaces=1, networkpolicies=2)


class Faulty:
    """An operator, and the proxy that carries all of its requests to the API server."""

    def __init__(self, program: OperatorProgram, network: ProxyThread) -> None:
        self.program = program
        self.network = network
        self.proxy = network.proxy

    def posts(self) -> int:
        return self.proxy.asked["create", "pods"]

    def wait_for_watches(self) -> None:
        """Wait until the operator has exactly its usual watches, and all of them work."""
        wait_for(self._watches_all, 90, f"all streams are watched, {self.proxy.watches}, see {self.program.log}")

    def _watches_all(self) -> bool:
        return Counter(watch.call.resource for watch in tuple(self.proxy.watches) if not watch.silent) == STREAMS

    def is_running(self) -> bool:
        return self.program.process is not None and self.program.process.poll() is None

    def metric(self, name: str) -> float:
        """Return a metric, summed over the labels that `name` does not give."""
        found = (line.rpartition(" ") for line in self.program.metrics().splitlines())
        return sum(float(value) for series, _, value in found if series == name or series.startswith(f"{name}{{"))


@contextmanager
def faulty_operator(cluster: LocalCluster, folder: Path) -> Iterator[Faulty]:
    """Yield an operator behind a fault proxy. The caller starts the operator."""
    program = operator_program(cluster, folder)
    # The proxy presents no client certificate, so the API server authenticates each request by its bearer token.
    tls = ssl.create_default_context(cafile=str(cluster.ca_file))
    with ProxyThread(Proxy(cluster.server, tls, Random(1))) as network:
        kubeconfig_through(folder / "operator.kubeconfig", network.proxy.url)
        try:
            yield Faulty(program, network)
        finally:
            network.heal()
            program.kill()
