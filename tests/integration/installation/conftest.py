"""Fixtures for the tests that run earlier releases."""

from functools import cache

import pytest

from tests.integration.support.upgrade_cluster import UpgradeCluster, extract
from tests.released import objects as released


@pytest.fixture
def upgrade_cluster(tmp_path):
    with released.cluster_of_two_nodes() as cluster:
        yield UpgradeCluster(cluster, tmp_path)


@pytest.fixture(scope="module")
def source_of(tmp_path_factory):
    return cache(lambda release: extract(release, tmp_path_factory.mktemp("source")))
