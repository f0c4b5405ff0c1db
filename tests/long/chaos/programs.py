"""Runs operator replicas and the reporter as processes, and restarts them when they exit, as a kubelet would."""

import asyncio
import contextlib
import inspect
import os
import signal
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from random import Random

import aiohttp
import yaml

from sandberth.cli.components.operator import run_operator
from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster, service_account_kubeconfig
from sandberth.lab.cluster.ports import HeldPorts
from tests.integration.support.harness import OperatorProgram, Program, reporter_program
from tests.long.chaos.calls import WRITES
from tests.long.chaos.proxy import LOOPBACK, Proxy
from tests.long.chaos.waiting import until

RESTART_SECONDS = 1.0  # The restart delay imitates a kubelet that restarts a container from a cached image.
_PROBE_SECONDS = 0.2


def elects_leaders() -> bool:
    """Return whether the installed operator supports leader election."""
    return "lease_duration" in inspect.signature(run_operator).parameters


def kubeconfig_through(path: Path, url: str) -> None:
    """Point a kubeconfig at a proxy, keeping its credentials."""
    config = yaml.safe_load(path.read_text())
    config["clusters"][0]["cluster"] = {"server": url, "insecure-skip-tls-verify": True}
    path.write_text(yaml.safe_dump(config))


class Supervised:
    """A program that is restarted one second after it exits."""

    def __init__(self, name: str, program: Program) -> None:
        self.name = name
        self.program = program
        self.kills = 0
        # `exits` holds one exit code for each time that the program ended without being killed by the test.
        self.exits: list[int] = []
        self.frozen = False
        self._killed = False

    @property
    def pid(self) -> int | None:
        process = self.program.process
        return process.pid if process is not None and process.poll() is None else None

    def signal(self, number: signal.Signals) -> bool:
        """Send a signal to the program. Return False if it is not running."""
        process = self.program.process
        if process is None or process.poll() is not None:
            return False
        if number in {signal.SIGKILL, signal.SIGTERM}:
            self._killed = True
            self.kills += 1
            self.frozen = False
        elif number is signal.SIGSTOP:
            self.frozen = True
        elif number is signal.SIGCONT:
            self.frozen = False
        process.send_signal(number)
        return True

    async def run(self) -> None:
        """Keep the program running until cancelled."""
        while True:
            self.program.start()
            process = self.program.process
            assert process is not None
            await until(lambda process=process: process.poll() is not None)
            if not self._killed:
                self.exits.append(process.returncode)
            self._killed = False
            await asyncio.sleep(RESTART_SECONDS)

    def end(self) -> None:
        process = self.program.process
        if process is not None and process.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)
            process.wait()


class Replica(Supervised):
    """An operator replica that reaches the API server through its own fault proxy."""

    def __init__(self, name: str, program: Program, proxy: Proxy, port: int) -> None:
        super().__init__(name, program)
        self.proxy = proxy
        self.port = port
        self.ready = False

    def written(self) -> int:
        """Return how many Sandbox and Pod writes the API server has executed for this replica."""
        return sum(
            count
            for (verb, about, status), count in self.proxy.answered.items()
            if status < 300 and verb in WRITES and about.startswith(("pods", "sandboxes"))
        )

    async def probe(self, session: aiohttp.ClientSession) -> None:
        """Poll the replica's readiness until cancelled."""
        while True:
            try:
                async with session.get(f"http://{LOOPBACK}:{self.port}/readyz") as answer:
                    self.ready = answer.status == 200
            except aiohttp.ClientError, OSError, TimeoutError:
                self.ready = False
            await asyncio.sleep(_PROBE_SECONDS)

    async def metrics(self, session: aiohttp.ClientSession) -> dict[str, float]:
        """Return the replica's Prometheus metrics, keyed by name and labels."""
        async with session.get(f"http://{LOOPBACK}:{self.port}/metrics") as answer:
            lines = (await answer.text()).splitlines()
        return {name: float(value) for name, _, value in (x.rpartition(" ") for x in lines if not x.startswith("#"))}


class Availability:
    """Measures the longest time without a ready operator replica, and counts leader changes."""

    def __init__(self, replicas: Iterable[Replica]) -> None:
        self.longest_unready = 0.0
        self.takeovers = 0
        self._replicas = list(replicas)

    async def run(self) -> None:
        down_since: float | None = None
        active: Replica | None = None
        while True:
            now = time.monotonic()
            if any(replica.ready for replica in self._replicas):
                down_since = None
            else:
                down_since = down_since or now
                self.longest_unready = max(self.longest_unready, now - down_since)
            newest = max(self._replicas, key=lambda replica: replica.proxy.wrote_at)
            if newest.proxy.wrote_at and newest is not active:
                self.takeovers += active is not None
                active = newest
            await asyncio.sleep(_PROBE_SECONDS)


def replica(cluster: LocalCluster, folder: Path, proxy: Proxy, *options: str) -> Replica:
    """Return an operator that reaches the API server through `proxy`."""
    folder.mkdir(parents=True, exist_ok=True)
    access = folder / "operator.kubeconfig"
    service_account_kubeconfig(cluster, names.NAMESPACE, names.OPERATOR_SERVICE_ACCOUNT, access)
    kubeconfig_through(access, proxy.url)
    held = HeldPorts(["metrics"], (), Random())
    port = held.numbers["metrics"]
    held.release()
    command = [sys.executable, "-m", "sandberth", "operator", "--kubeconfig", str(access)]
    command += ["--metrics-host", LOOPBACK, "--metrics-port", str(port), *options]
    return Replica(folder.name, OperatorProgram(command, folder / "operator.log"), proxy, port)


def reporter(cluster: LocalCluster, folder: Path, interval: str) -> Supervised:
    """Return the reporter for all nodes; it reaches the API server directly."""
    folder.mkdir(parents=True, exist_ok=True)
    options = ("--usage", "requests", "--interval", interval, "--metrics-host", LOOPBACK, "--metrics-port", "0")
    return Supervised("reporter", reporter_program(cluster, folder, *options))
