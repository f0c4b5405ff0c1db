"""Tests `allowPrivilegeEscalation` against the API server's Pod Security admission."""

import pytest

from tests.integration.support.applying import set_pod_security
from tests.integration.support.pools import SMALL, Pool, settled_pod
from tests.integration.support.sandboxes import Sandboxes

pytestmark = pytest.mark.integration
SETUID = SMALL | {"command": ["sleep", "1d"], "allowPrivilegeEscalation": True}
VIOLATION = 'violates PodSecurity "restricted:latest": allowPrivilegeEscalation != false'


@pytest.fixture
def sandboxes(objects, namespace, operator):
    return Sandboxes(objects, namespace)


def context_of(pod):
    return pod["spec"]["containers"][0]["securityContext"]


def test_restricted_namespace_refuses_the_sandbox_and_it_runs_as_root_under_baseline(sandboxes, objects, namespace):
    set_pod_security(objects, namespace, "restricted")

    sandboxes.apply(spec=SETUID)

    assert VIOLATION in sandboxes.has_reason("Placed", "RefusedByPolicy", seconds=5)["message"]
    assert sandboxes.pod() is None

    set_pod_security(objects, namespace, "baseline")

    context = context_of(settled_pod(sandboxes))
    assert context["allowPrivilegeEscalation"]
    assert "runAsUser" not in context


@pytest.mark.parametrize("start", ["AtOnce", "OnClaim"])
def test_pool_reports_a_refusal_and_under_baseline_serves_only_sandboxes_with_the_field(
    sandboxes, objects, namespace, start
):
    set_pod_security(objects, namespace, "restricted")
    pool = Pool(objects, namespace, SETUID, start=start).shows(reason="RefusedByPolicy")
    assert VIOLATION in pool.status()["message"]
    set_pod_security(objects, namespace, "baseline")
    (warm,) = pool.full().pods().values()

    sandboxes.apply("plain", SETUID, allowPrivilegeEscalation=False)
    assert not context_of(settled_pod(sandboxes, "plain"))["allowPrivilegeEscalation"]
    sandboxes.apply(spec=SETUID)

    assert settled_pod(sandboxes)["metadata"]["uid"] == warm["metadata"]["uid"]
    assert context_of(warm)["allowPrivilegeEscalation"]
    assert "runAsUser" not in context_of(warm)
