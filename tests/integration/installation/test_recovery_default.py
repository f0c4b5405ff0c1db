"""`recovery` defaults to Never. What was stored under the earlier default, Recreate, keeps that value."""

import json
from contextlib import contextmanager
from pathlib import Path

import pytest

from sandberth.kube import names
from sandberth.lab.cluster.kubectl import run_kubectl
from tests.integration.support.applying import sandbox_body
from tests.integration.support.harness import wait_for
from tests.integration.support.pools import SMALL, Pool, pool_body, settled_pod
from tests.integration.support.upgrade_cluster import UpgradeCluster
from tests.released import objects as released

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[3]
# Each method gets a namespace of its name.
METHODS = {"client-side": ["apply"], "server-side": ["apply", "--server-side"]}


@pytest.fixture(scope="module")
def module_cluster(tmp_path_factory):
    with released.cluster_of_two_nodes("recovery") as cluster:
        yield UpgradeCluster(cluster, tmp_path_factory.mktemp("recovery"))


@pytest.fixture
def site(module_cluster):
    yield module_cluster
    module_cluster.clear()


def sandbox_spec_of(body):
    return body["spec"]["template"]["spec"] if body["kind"] == names.SANDBOXPOOL_KIND else body["spec"]


def install_crds(site, default):
    """Install the CRDs with this default of `recovery`, and wait until the API server uses it."""
    for plural in (names.SANDBOXES, names.SANDBOXPOOLS):
        text = (ROOT / f"crds/{plural}.{names.GROUP}.yaml").read_text()
        definition = text.replace("default: Never", f"default: {default}")
        run_kubectl(site.cluster, "apply", "--server-side", "--force-conflicts", "-f", "-", text=definition)

    def defaults():
        bodies = (sandbox_body("default", SMALL), pool_body("default"))
        return {sandbox_spec_of(site.objects.create(body, dry_run="All"))["recovery"] for body in bodies}

    wait_for(lambda: defaults() == {default}, what=f"recovery defaults to {default}")


@contextmanager
def earlier_default(site):
    install_crds(site, "Recreate")
    try:
        yield
    finally:
        install_crds(site, "Never")


def apply(site, words, bodies):
    run_kubectl(site.cluster, *words, "-f", "-", text="\n".join(map(json.dumps, bodies)))


def stored_manifests(namespace):
    """Return a manifest without `recovery` for each different Sandbox and pool that a release has stored."""
    bodies = {}
    for file in sorted(ROOT.glob("tests/released/objects-*.jsonl")):
        for body in released.stored(file, names.SANDBOX_KIND) + released.stored(file, names.SANDBOXPOOL_KIND):
            del sandbox_spec_of(body)["recovery"]
            bodies[json.dumps(body["spec"], sort_keys=True)] = {
                key: body[key] for key in ("apiVersion", "kind", "spec")
            }
    return [
        body | {"metadata": {"name": f"stored-{number}", "namespace": namespace}}
        for number, body in enumerate(bodies.values())
    ]


def specs_by_uid(site):
    bodies = site.objects.list(names.SANDBOX_KIND) + site.objects.list(names.SANDBOXPOOL_KIND)
    return {body["metadata"]["uid"]: (body["metadata"]["generation"], sandbox_spec_of(body)) for body in bodies}


def test_objects_of_all_stored_formats_keep_their_spec_if_their_manifests_are_applied_again(site):
    manifests = {
        method: stored_manifests(released.a_home(site.objects, f"all-{method}").namespace) for method in METHODS
    }
    with earlier_default(site):
        for method, words in METHODS.items():
            apply(site, words, manifests[method])
        before = specs_by_uid(site)

    for method, words in METHODS.items():
        apply(site, words, manifests[method])

    assert {spec["recovery"] for _, spec in before.values()} == {"Recreate"}
    assert specs_by_uid(site) == before


def assert_starts_warm(site, sandboxes, spec, recovery):
    """Create a Sandbox, which must get this `recovery` and the warm Pod of its namespace."""
    (warm,) = site.objects.list("Pod", sandboxes.namespace, label_selector=names.WARM_LABEL)

    created = site.objects.create(sandbox_body(sandboxes.namespace, spec, "later"))

    assert created["spec"]["recovery"] == recovery
    assert settled_pod(sandboxes, "later")["metadata"]["uid"] == warm["metadata"]["uid"]


def running_pods(site):
    """Return the labels and annotations, which hold the digests, of each running Pod by its UID."""
    pods = [pod for home in METHODS for pod in site.objects.list("Pod", home, field_selector="status.phase=Running")]
    return {pod["metadata"]["uid"]: (pod["metadata"]["labels"], pod["metadata"]["annotations"]) for pod in pods}


def test_pods_stay_when_the_default_changes_and_pools_serve_sandboxes_with_either_recovery(site):
    homes = {method: released.a_home(site.objects, method) for method in METHODS}
    cold = SMALL | {"command": ["run"]}
    manifests = {method: [sandbox_body(method, cold), pool_body(method)] for method in METHODS}
    operator = site.operator("operator")
    try:
        with earlier_default(site):
            operator.restart()
            for method, words in METHODS.items():
                apply(site, words, manifests[method])
            wait_for(lambda: len(running_pods(site)) == 4, 40, "the Sandboxes and pools have their Pods")
            before = (specs_by_uid(site), running_pods(site))

        for method, words in METHODS.items():
            apply(site, words, manifests[method])

        assert (specs_by_uid(site), running_pods(site)) == before
        for sandboxes in homes.values():
            assert_starts_warm(site, sandboxes, SMALL, "Never")
            lost = sandboxes.pod()["metadata"]["uid"]
            for name in ("box", "later"):
                sandboxes.delete_pod(sandboxes.status(name)["podName"])
            sandboxes.has_new_pod(lost)
            sandboxes.has_phase("Failed", "later")

        sandboxes = released.a_home(site.objects, "new")
        Pool(site.objects, "new").full()
        assert_starts_warm(site, sandboxes, SMALL | {"recovery": "Recreate"}, "Recreate")
    finally:
        operator.kill()
