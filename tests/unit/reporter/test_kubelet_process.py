"""Tests the process `sandberth reporter --source kubelet` with a fake kubelet and a fake API server."""

import os
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import yaml

from tests.long.bench.reporter_cost import CAPACITY, api_of, arguments, kubelet_of, pod_environment
from tests.support.certificates import Pair, self_signed
from tests.support.http_fake import HttpFake, Reply, http_fake

STATUS = f"{CAPACITY}/status"
Start = Callable[..., "subprocess.Popen[bytes]"]


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Pair:
    return self_signed(tmp_path_factory.mktemp("pki"), "node-1", "127.0.0.1")


@pytest.fixture
def kubelet(pair: Pair) -> Iterator[HttpFake]:
    with http_fake(pair) as fake:
        kubelet_of(fake, 3)
        yield fake


@pytest.fixture
def api(pair: Pair) -> Iterator[HttpFake]:
    with http_fake(pair) as fake:
        api_of(fake)
        yield fake


@pytest.fixture
def log(tmp_path: Path) -> Path:
    return tmp_path / "log"


@pytest.fixture
def start(tmp_path: Path, pair: Pair, kubelet: HttpFake, api: HttpFake, log: Path) -> Iterator[Start]:
    """Yield a function that starts the reporter against the fake kubelet and API server. Teardown kills it."""
    started: list[subprocess.Popen[bytes]] = []

    def run(*options: str) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "sandberth", *arguments(pair, kubelet), *options]
        with log.open("ab") as file:
            started.append(
                subprocess.Popen(command, env=pod_environment(tmp_path, pair, api), stdout=file, stderr=file)
            )
        return started[-1]

    yield run
    for process in started:
        process.kill()
        process.wait(60)


def with_kubeconfig(folder: Path, pair: Pair, kubelet: HttpFake, api: HttpFake, **user: str) -> list[str]:
    document = {
        "current-context": "fake",
        "contexts": [{"name": "fake", "context": {"cluster": "fake", "user": "fake"}}],
        "clusters": [{"name": "fake", "cluster": {"server": api.url, "certificate-authority": str(pair.certificate)}}],
        "users": [{"name": "fake", "user": {"token": "a-token", **user}}],
    }
    (folder / "kubeconfig").write_text(yaml.safe_dump(document))
    return [*arguments(pair, kubelet), "--kubeconfig", str(folder / "kubeconfig")]


def metrics(log: Path) -> str:
    port = log.read_text().partition("Probes and metrics on port ")[2].partition(".")[0]
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=60) as answer:
        text: str = answer.read().decode()
    return text


@pytest.mark.slow
def test_reporter_process_writes_reports_and_exits_cleanly_on_sigterm(start: Start, api: HttpFake, log: Path) -> None:
    # Use a long report interval, because a short one makes the request timeout too short for a slow machine.
    process = start("--interval", "1h")
    for count in (1, 2):
        api.until_asked(STATUS, count)
        process.send_signal(signal.SIGUSR1)
    first, *later = [request.body for request in api.until_asked(STATUS, 3)]
    text = metrics(log)

    process.terminate()

    assert process.wait(60) == 0
    assert first["metadata"] == {"uid": "capacity-uid", "resourceVersion": "1"}
    assert first["status"]["report"]["pods"] == 3
    assert [patch[-1]["value"]["sequence"] for patch in later[:2]] == [2, 3]
    assert "sandberth_reporter_pods 3" in text
    assert "Traceback" not in log.read_text()


@pytest.mark.slow
def test_sigusr1_triggers_an_immediate_report(start: Start, api: HttpFake) -> None:
    process = start("--interval", "1h")
    api.until_asked(STATUS)

    process.send_signal(signal.SIGUSR1)

    api.until_asked(STATUS, 2)


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/pods", "/stats/summary"])
def test_reporter_process_exits_on_sigterm_while_the_kubelet_hangs(start: Start, kubelet: HttpFake, path: str) -> None:
    kubelet.answers[path] = Reply(how="hang")
    process = start("--interval", "1h")
    kubelet.until_asked(path)
    began = time.monotonic()

    process.send_signal(signal.SIGTERM)

    assert process.wait(30) == 0
    assert time.monotonic() - began < 8, "the kubelet has ten seconds to answer"


@pytest.mark.slow
def test_reporter_refuses_impersonation_because_the_kubelet_would_see_the_real_user(
    tmp_path: Path, pair: Pair, kubelet: HttpFake, api: HttpFake
) -> None:
    command = [sys.executable, "-m", "sandberth", *with_kubeconfig(tmp_path, pair, kubelet, api, **{"as": "bob"})]

    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)

    assert done.returncode == 1
    assert "a kubelet would ignore that" in done.stderr


@pytest.mark.slow
def test_reporter_does_not_put_its_token_on_the_command_line_when_it_re_executes_itself(
    start: Start, api: HttpFake
) -> None:
    process = start("--interval", "1h")
    api.until_asked(STATUS)

    command = Path(f"/proc/{process.pid}/cmdline").read_bytes().split(b"\0")

    assert b"sandberth.reporter.kubelet_process" in command
    assert b"a-token" not in b"".join(command)


@pytest.mark.slow
def test_reporter_process_stays_under_40_mib_with_a_hundred_pods(
    start: Start, api: HttpFake, kubelet: HttpFake
) -> None:
    kubelet_of(kubelet, 100)
    process = start("--interval", "100ms")
    api.until_asked(STATUS, 10)

    status = Path(f"/proc/{process.pid}/status").read_text()

    peak_kib = int(status.partition("VmHWM:")[2].split()[0])
    assert peak_kib < 40 * 1024  # The reporter's peak memory is about 37 MiB on x86-64.


@pytest.mark.slow
def test_reporter_options_can_be_set_by_environment_variables(
    pair: Pair, kubelet: HttpFake, api: HttpFake, tmp_path: Path
) -> None:
    options = with_kubeconfig(tmp_path, pair, kubelet, api)
    pairs = zip(options[1::2], options[2::2], strict=True)
    twins = {name.removeprefix("--").replace("-", "_"): value for name, value in pairs}
    environment = {f"SANDBERTH_{name.upper()}": value for name, value in twins.items()}

    with subprocess.Popen(
        [sys.executable, "-m", "sandberth", "reporter"], env={**os.environ, **environment}, stderr=subprocess.DEVNULL
    ) as process:
        try:
            api.until_asked(STATUS)
        finally:
            process.terminate()
