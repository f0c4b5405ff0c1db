"""Runs a real Prometheus that scrapes the operator. It is either installed or unpacked by .ci/prometheus."""

import json
import os
import re
import shutil
import socket
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml

from sandberth.lab.cluster.places import cache_directory
from tests.integration.support.harness import wait_for

ROOT = Path(__file__).parents[3]
COMPONENT = ROOT / "manifests/components/monitoring"
RULES: dict[str, Any] = yaml.safe_load((COMPONENT / "prometheusrule.yaml").read_text())["spec"]


def program(name: str) -> str:
    """Return the path of `prometheus` or `promtool`. If it is missing, fail in CI and skip the test elsewhere."""
    found = shutil.which(name, path=f"{os.environ['PATH']}:{cache_directory() / 'prometheus/usr/bin'}")
    if found is not None:
        return found
    reason = f"there is no {name} here: .ci/prometheus unpacks Debian's, without installing it"
    if os.environ.get("CI"):
        pytest.fail(reason)
    pytest.skip(reason)


def promtool(*arguments: str, text: str = "") -> str:
    done = subprocess.run(
        [program("promtool"), *arguments], input=text, capture_output=True, text=True, check=False, timeout=60
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def assert_alerts(exposition: str, expected: set[str], folder: Path) -> None:
    """Have promtool check that just these alerts fire if the metrics stay as they are for 40 minutes."""
    samples = re.findall(r"^(sandberth_.*) (\S+)$", exposition, re.MULTILINE)
    query = {
        "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "40m",
        "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in expected],
    }
    case = {
        "interval": "4m",
        "input_series": [{"series": series, "values": f"{float(value):f}+0x10"} for series, value in samples],
        "promql_expr_test": [query],
    }
    (folder / "rules.yml").write_text(json.dumps(RULES))
    tests = folder / "tests.yml"
    tests.write_text(json.dumps({"rule_files": ["rules.yml"], "evaluation_interval": "4m", "tests": [case]}))
    promtool("test", "rules", str(tests))


class Prometheus:
    """A Prometheus that scrapes once a second."""

    def __init__(self, address: str) -> None:
        self._address = address

    def get(self, path: str, **query: str) -> Any:
        url = f"http://{self._address}/api/v1/{path}?{urllib.parse.urlencode(query)}"
        with urllib.request.urlopen(url, timeout=10) as answer:
            return json.load(answer)["data"]

    def series(self, expression: str) -> list[dict[str, Any]]:
        try:
            found: list[dict[str, Any]] = self.get("query", query=expression)["result"]
        except urllib.error.HTTPError as error:
            if error.code == 400:
                raise AssertionError(f"{expression}: {error.read().decode()}") from error
            raise
        return found

    def is_up(self) -> bool:
        try:
            return bool(self.series("up == 1"))
        except OSError:
            return False


@contextmanager
def prometheus(folder: Path, target: str, rules: Mapping[str, Any]) -> Iterator[Prometheus]:
    """Start Prometheus with these rules, and yield it after its first scrape of the target."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{free.getsockname()[1]}"
    job = {"job_name": "sandberth-operator", "static_configs": [{"targets": [target]}]}
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [job],
    }
    (folder / "rules.yml").write_text(yaml.safe_dump(dict(rules)))
    (folder / "prometheus.yml").write_text(yaml.safe_dump(config))
    argv = [program("prometheus"), f"--config.file={folder / 'prometheus.yml'}"]
    argv += [f"--storage.tsdb.path={folder / 'data'}", f"--web.listen-address={address}"]
    with (folder / "prometheus.log").open("wb") as log:
        process = subprocess.Popen(argv, stdout=log, stderr=log)
    try:
        made = Prometheus(address)
        wait_for(made.is_up, 30, f"Prometheus has scraped {target}, see {folder / 'prometheus.log'}")
        yield made
    finally:
        process.terminate()
        process.wait(timeout=20)
