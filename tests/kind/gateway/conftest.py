"""Fixtures for the tests of allowed hosts."""

import os

import pytest

from sandberth.kube import names
from sandberth.lab.cluster.places import locked
from tests.kind import framework_user, harbor_user
from tests.kind.gateway import world

python = framework_user.python
prepared = framework_user.prepared
user = framework_user.user
harbor = harbor_user.harbor


@pytest.fixture(scope="module", autouse=True)
def _world(cluster, session_folder):
    """The gateway and the mock. The last pytest worker removes them, because other tests count Pods and drain nodes."""
    lock = session_folder / "world.lock"
    own_mark = session_folder / f"world-user-{os.getpid()}"
    try:
        with locked(lock):
            own_mark.touch()
            if list(session_folder.glob("world-user-*")) == [own_mark]:
                world.install(cluster)
        yield
    finally:
        with locked(lock):
            own_mark.unlink()
            if not any(session_folder.glob("world-user-*")):
                world.remove(cluster)


@pytest.fixture
def namespace(cluster, namespace):
    cluster.kubectl("label", "namespace", namespace, f"{names.ALLOW_INTERNET_LABEL}=true")
    return namespace
