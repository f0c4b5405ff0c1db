"""Tests how kind's nodes divide their host."""

import subprocess
import textwrap
from pathlib import Path

import pytest
import yaml

from sandberth.core.resources import Resources
from sandberth.lab.cluster.kind.configuration import kind_configuration, system_reserved


@pytest.mark.parametrize(
    ("workers", "host_gibibytes", "reserved"), [(2, 12, "8192Mi"), (0, 12, "0Mi"), (9, 8, "6144Mi"), (2, 1, "0Mi")]
)
def test_each_node_gets_an_equal_share_of_the_hosts_memory_but_at_least_2gi(workers, host_gibibytes, reserved):
    assert system_reserved(workers, Resources(8000, host_gibibytes * 2**30))["memory"] == reserved


@pytest.mark.parametrize(
    ("workers", "host_cpus", "reserved"),
    [(2, 8, "4000m"), (3, 8, "5334m"), (3, 2, "500m"), (1, 8, "0m"), (0, 8, "0m")],
)
def test_each_worker_gets_an_equal_share_of_the_hosts_cpus_but_at_least_one_and_a_half(workers, host_cpus, reserved):
    assert system_reserved(workers, Resources(1000 * host_cpus, 2**34))["cpu"] == reserved


def parsed_configuration(text):
    cluster = yaml.safe_load(text)
    return cluster | {"kubeadmConfigPatches": [yaml.safe_load(patch) for patch in cluster["kubeadmConfigPatches"]]}


def test_kind_configuration_in_the_manual_is_that_of_make_kind(tmp_path):
    page = (Path(__file__).parents[4] / "docs/reference/install.md").read_text()
    _introduction, commands, *_ = page.partition("## A kind configuration\n")[2].split("\n\n")
    host = Resources(8000, 12 * 2**30)
    fakes = f'docker() {{ case "$*" in *NCPU*) echo 8;; *) echo {host.memory_bytes};; esac; }}; kind() {{ cat; }}\n'

    printed = subprocess.check_output(["sh", "-ec", fakes + textwrap.dedent(commands)], cwd=tmp_path, text=True)

    assert parsed_configuration(printed) == parsed_configuration(kind_configuration(2, system_reserved(2, host)))
