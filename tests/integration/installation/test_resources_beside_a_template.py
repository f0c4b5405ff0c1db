"""A GPU or a disk size beside a `podTemplate` is rejected. What was stored with them goes on without them."""

from functools import partial

import pytest

from sandberth.kube import names
from sandberth.lab.cluster.kubectl import run_kubectl
from tests.integration.support.applying import a_template_spec, refusal, sandbox_body
from tests.integration.support.harness import wait_for
from tests.integration.support.pools import SMALL, Pool, pool_body, settled_pod
from tests.integration.support.upgrade_cluster import UpgradeCluster
from tests.released import objects as released

pytestmark = pytest.mark.integration

TEMPLATE = a_template_spec()
RESOURCES = {"ephemeralStorage": "1Gi", "extended": {"example.com/gpu": 1}}
STORED = TEMPLATE | {"resources": RESOURCES}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with released.cluster_of_two_nodes("beside") as cluster:
        site = UpgradeCluster(cluster, tmp_path_factory.mktemp("beside"))
        set_policy_action(site, "Deny")  # A new API server needs a moment until it enforces the policy.
        yield site


def refusal_of_new(site, body):
    return refusal(lambda: site.objects.create(body, dry_run="All"))


def set_policy_action(site, action):
    change = f'{{"spec": {{"validationActions": ["{action}"]}}}}'
    binding = "validatingadmissionpolicybinding/sandboxes.sandberth.dev"
    run_kubectl(site.cluster, "patch", binding, "--type=merge", "--patch", change)
    body = sandbox_body("default", TEMPLATE | {"stdin": True})
    wait_for(lambda: bool(refusal_of_new(site, body)) == (action == "Deny"), what=f"the policy's action is {action}")


@pytest.mark.parametrize("field", RESOURCES)
@pytest.mark.parametrize(("body_of", "path"), [(sandbox_body, "spec"), (pool_body, "spec.template.spec")])
def test_field_cannot_get_beside_a_template_by_a_create_or_an_edit(site, field, body_of, path):
    namespace = released.a_home(site.objects, f"{field}-{len(path)}".lower()).namespace
    resources = {field: RESOURCES[field]}
    with_image = SMALL | {"resources": SMALL["resources"] | resources}
    complaint = f"{path}.resources.{field}: {field} belongs to image; with podTemplate set resources.limits"

    assert complaint in refusal_of_new(site, body_of(namespace, TEMPLATE | {"resources": resources}))
    assert refusal_of_new(site, body_of(namespace, TEMPLATE | {"resources": {"cpu": 1, "extended": {}}})) == ""
    for before in (TEMPLATE, with_image):
        created = site.objects.create(body_of(namespace, before))
        kind = created["kind"]
        name = created["metadata"]["name"]
        after = body_of(namespace, TEMPLATE | {"resources": with_image["resources"]})["spec"]
        edit = [{"op": "replace", "path": "/spec", "value": after}]
        assert complaint in refusal(partial(site.objects.patch, kind, name, edit, namespace))
        site.objects.delete(kind, name, namespace)


def test_stored_sandbox_and_pool_go_through_their_whole_life(site):
    objects = site.objects
    sandboxes = released.a_home(objects, "stored")
    pooled = released.a_home(objects, "pooled")
    operator = site.operator("operator")
    try:
        operator.restart()
        set_policy_action(site, "Audit")
        try:
            sandboxes.apply("box", STORED, metadata={"finalizers": ["example.com/one"]})
            pooled.apply("earlier", STORED, suspended=True)
            pool = Pool(objects, "pooled", STORED).full()
            first_pod = settled_pod(sandboxes)["metadata"]["uid"]
        finally:
            set_policy_action(site, "Deny")

        sandboxes.patch(metadata={"labels": {"a": "b"}}, spec={"lifetime": {"ttlSecondsAfterFinished": 600}})
        wait_for(lambda: sandboxes.status()["observedGeneration"] == 2)
        assert settled_pod(sandboxes)["metadata"]["uid"] == first_pod
        sandboxes.patch(spec={"suspended": True})
        wait_for(lambda: sandboxes.pod() is None, what="the suspended Sandbox has no Pod")
        sandboxes.patch(spec={"suspended": False})
        assert settled_pod(sandboxes)["metadata"]["uid"] != first_pod

        # A new Sandbox cannot repeat the pool's fields, and must match it all the same.
        (warm,) = pool.pods()
        pooled.apply("new", TEMPLATE)
        assert settled_pod(pooled, "new")["metadata"]["name"] == warm
        pool.shows(reason="Full", hits=1)
        (refilled,) = pool.pods()
        pooled.patch("earlier", spec={"suspended": False})
        assert settled_pod(pooled, "earlier")["metadata"]["name"] == refilled
        pool.patch(ready=2)
        pool.shows(reason="Full", ready=2)

        sandboxes.delete()
        sandboxes.patch(metadata={"finalizers": None})
        sandboxes.is_gone()
        run_kubectl(site.cluster, "-n", "pooled", "delete", "sandboxpool/pool", "--cascade=foreground", "--timeout=60s")
        assert objects.list(names.SANDBOXPOOL_KIND, "pooled") == []
    finally:
        operator.kill()
