"""Tests SandboxPools on a real API server: claiming, refilling and replacing warm Pods, and freeing their capacity."""

from collections import Counter

import pytest
import yaml

from sandberth.kube import names
from sandberth.kube.podbuilding import launcher
from sandberth.kube.podbuilding.building import DO_NOT_DISRUPT, SAFE_TO_EVICT
from tests.integration.conftest import ROOT
from tests.integration.support.applying import a_template_spec, an_image_spec, refusal
from tests.integration.support.harness import wait_for
from tests.integration.support.pools import SMALL, Pool, pods_of, pool_body, settled_pod
from tests.integration.support.sandboxes import Sandboxes, simulate

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("operator")]


@pytest.fixture
def sandboxes(objects, namespace):
    return Sandboxes(objects, namespace)


def on(node_group, memory="1Gi"):
    return an_image_spec("1", memory, placement={"nodeSelector": node_group.selector})


@pytest.mark.smoke
@pytest.mark.versions
@pytest.mark.parametrize(("start", "patches"), [("AtOnce", 1), ("OnClaim", 2)])
def test_a_matching_sandbox_gets_a_warm_pod_and_the_pool_refills(sandboxes, audit, start, patches):
    pool = Pool(
        sandboxes.objects, sandboxes.namespace, SMALL | {"command": ["run"]}, ready=2, start=start, freeKeys=["job"]
    )
    warm = pool.full().pods()
    since = audit.position()

    uid = sandboxes.apply(command=["run"], metadata={"labels": {"job": "7"}})

    name = settled_pod(sandboxes)["metadata"]["name"]
    pool.shows(ready=2, used=1, hits=1, misses=0)
    wait_for(lambda: names.RESYNC_ANNOTATION not in sandboxes.pod(name)["metadata"]["annotations"])
    metadata = sandboxes.pod(name)["metadata"]
    assert name in warm
    assert metadata["labels"] == {"job": "7", names.POOL_LABEL: "pool", names.ATTEMPT_LABEL: f"{uid}.1"}
    assert [warm[name]["metadata"]["annotations"].get(key) for key in (DO_NOT_DISRUPT, SAFE_TO_EVICT)] == [None, "true"]
    assert [metadata["annotations"].get(key) for key in (DO_NOT_DISRUPT, SAFE_TO_EVICT)] == ["true", "false"]
    assert metadata["annotations"].get(names.PROGRAM_ANNOTATION) == ("A3:run." if start == "OnClaim" else None)
    assert sandboxes.message("Placed").startswith("warm start from pool pool")
    writes = Counter(write.resource for write in audit.writes(since) if write.name in {"box", name})
    assert writes == {"sandboxes/status": 2, "pods": patches}
    sandboxes.delete()
    wait_for(lambda: sandboxes.pod(name) is None, what="a used Pod is not returned")


def test_warm_started_sandbox_survives_the_deletion_of_its_pool(sandboxes, objects, namespace):
    pool = Pool(objects, namespace).full()
    born = next(iter(pool.pods().values()))["status"]["startTime"]
    sandboxes.apply()
    name = settled_pod(sandboxes)["metadata"]["name"]
    started = sandboxes.status()["startedAt"]

    objects.delete(names.SANDBOXPOOL_KIND, "pool", namespace)
    wait_for(lambda: not pool.pods())
    objects.patch("Pod", name, {"metadata": {"annotations": simulate(exit="3", exit_after="1ms")}}, namespace)

    assert sandboxes.has_phase("Failed")["startedAt"] == started >= born
    assert "exit code 3" in sandboxes.message("Finished")


def test_sandbox_status_explains_why_it_got_no_warm_pod(sandboxes, objects, namespace):
    pool = Pool(objects, namespace, ready=0).full()
    sandboxes.apply("image", image="alpine")
    sandboxes.apply("label", metadata={"labels": {"team": "a"}})
    sandboxes.apply("empty")

    for name, why in {"image": "spec.image", "label": "metadata.labels[team]", "empty": "no Pod was ready"}.items():
        assert sandboxes.has_phase("Running", name)["podName"] == name
        assert why in sandboxes.message("Placed", name)
    pool.shows(hits=0, misses=3)


def test_sandbox_that_loses_its_warm_pod_follows_its_recovery_policy(sandboxes, objects, namespace):
    Pool(objects, namespace, ready=3).full()
    sandboxes.apply()
    sandboxes.apply("once", recovery="Never")

    for name in ("box", "once"):
        sandboxes.delete_pod(settled_pod(sandboxes, name)["metadata"]["name"])

    wait_for(lambda: sandboxes.status()["placement"]["attempt"] == 2)
    assert settled_pod(sandboxes)["metadata"]["name"].startswith("pool-")
    sandboxes.has_phase("Failed", "once")
    wait_for(lambda: not pods_of(sandboxes, "once"))


@pytest.mark.smoke
@pytest.mark.versions
def test_kubectl_scales_and_shows_a_pool(objects, namespace, kubectl):
    pool = Pool(objects, namespace)
    for count in (30, 2):
        kubectl("scale", "-n", namespace, "sandboxpool/pool", f"--replicas={count}")
        pool.shows(reason="Full", ready=count)
        wait_for(lambda count=count: len(pool.pods()) == count)

    row = kubectl("get", "-n", namespace, "sbp", "--no-headers").stdout.split()
    assert row[:8] == ["pool", "2", "2", "0", "0", "0", "0", "Full"]


@pytest.mark.smoke
def test_outdated_warm_pods_stay_claimable_until_their_replacements_are_ready(sandboxes, objects, namespace):
    pool = Pool(objects, namespace, ready=5).full()
    old = set(pool.pods())

    pool.patch(template={"metadata": {"annotations": simulate(pending="true")}})
    pool.shows(reason="Replacing", ready=5, outdated=5, starting=1)
    sandboxes.apply()
    assert settled_pod(sandboxes)["metadata"]["name"] in old
    pool.patch(template={"metadata": {"annotations": None}, "spec": {"image": "alpine"}})

    assert [pod["spec"]["containers"][0]["image"] for pod in pool.full().pods().values()] == ["alpine"] * 5


def test_claims_after_a_template_change_get_current_pods_and_each_retires_an_old_one(sandboxes, objects, namespace):
    metadata = {"annotations": simulate(pending="true")}
    pool = Pool(objects, namespace, metadata=metadata, ready=3)

    def start_next_pod():
        name, *_ = wait_for(lambda: [name for name, pod in pool.pods().items() if pod["status"]["phase"] == "Pending"])
        objects.patch("Pod", name, {"metadata": {"annotations": dict.fromkeys(metadata["annotations"])}}, namespace)
        wait_for(lambda: sandboxes.pod(name)["status"]["phase"] == "Running")
        return name

    for _ in range(3):
        start_next_pod()
    edited = metadata | {"labels": {"release": "2"}}
    pool.full().patch(template={"metadata": edited})

    for name, outdated in (("first", 2), ("second", 1), ("third", 0)):
        current = start_next_pod()
        pool.shows(ready=outdated + 1, outdated=outdated)
        sandboxes.apply(name, metadata=edited)
        assert settled_pod(sandboxes, name)["metadata"]["name"] == current
        pool.shows(ready=outdated, outdated=outdated)


def test_pool_replaces_its_warm_pods_after_a_template_change_even_if_their_node_is_full(node_group, objects, namespace):
    node = node_group.add_node(memory="2Gi")
    pool = Pool(objects, namespace, on(node_group), ready=2).full()
    old = set(pool.pods())

    pool.patch(template={"spec": {"placement": {"architecture": "mistyped"}}})
    assert set(pool.shows(reason="NoEligibleNode", ready=2).pods()) == old
    pool.patch(template={"spec": {"image": "alpine", "placement": {"architecture": None}}})
    assert not old & set(pool.full().pods())
    node_group.set_node(node, unschedulable=True)

    assert "1 Cordoned" in pool.shows(ready=0, reason="NoEligibleNode").status()["message"]


def test_pool_replaces_expired_warm_pods_and_warns_in_its_status_if_warm_pods_exit(objects, namespace):
    pool = Pool(objects, namespace).full()
    (first,) = pool.pods()

    pool.patch(maxAge="1s")
    wait_for(lambda: first not in pool.pods())
    pool.patch(maxAge="1h", template={"metadata": {"annotations": simulate(exit="0", exit_after="1ms")}})

    wait_for(lambda: "needs a command that keeps running" in pool.status().get("message", ""))


@pytest.mark.smoke
def test_warm_pods_are_deleted_to_free_capacity_for_sandboxes_and_other_pods(node_group, objects, namespace):
    node_group.add_node(memory="6Gi")
    pool = Pool(objects, namespace, on(node_group), ready=6).full()
    warm = set(pool.pods())
    node_group.wait_for_metric("schedulable", {node_group.nodes[0]: 1})

    node_group.apply("too-large", an_image_spec("1", "7Gi"))
    node_group.apply("large", an_image_spec("1", "2Gi"))
    node_group.running("large")
    assert len(warm & set(pool.pods())) == 4
    container = {"name": "main", "image": "busybox", "resources": {"requests": {"memory": "3Gi"}}}
    spec = {"nodeSelector": node_group.selector, "containers": [container]}
    objects.create(
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "other", "namespace": namespace}, "spec": spec}
    )
    wait_for(lambda: node_group.pod("other")["spec"].get("nodeName"))
    assert len(warm & set(pool.pods())) == 1

    node_group.delete("large")
    wait_for(lambda: len(pool.pods()) == 3)


def test_warm_pods_are_deleted_to_free_quota_for_a_sandbox(sandboxes, objects, namespace):
    metadata = {"name": "quota", "namespace": namespace}
    spec = {"hard": {"limits.cpu": "600m"}}
    objects.create({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": spec})
    wait_for(lambda: objects.get("ResourceQuota", "quota", namespace)["status"].get("used"))
    pool = Pool(objects, namespace, ready=6).full()

    sandboxes.apply(spec=an_image_spec("200m", "64Mi"))

    sandboxes.has_phase("Running")
    pool.shows(ready=4)


def test_a_restricted_namespace_gets_non_root_warm_pods(sandboxes, objects, namespace):
    objects.patch(
        "Namespace", namespace, {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}
    )
    root = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "root", "namespace": namespace}}
    wait_for(lambda: refusal(lambda: objects.create(root | a_template_spec()["podTemplate"], dry_run="All")))
    Pool(objects, namespace, start="OnClaim").full()

    sandboxes.apply(command=["id"])

    pod = settled_pod(sandboxes)
    assert pod["metadata"]["name"].startswith("pool-")
    assert pod["spec"]["containers"][0]["securityContext"]["runAsNonRoot"]


@pytest.mark.parametrize(
    ("fields", "reason"), [({"activeDeadlineSeconds": 5}, "InvalidTemplate"), ({"dnsPolicey": "None"}, "InvalidPod")]
)
def test_pool_status_names_an_invalid_template_field(objects, namespace, fields, reason):
    pool = Pool(objects, namespace, a_template_spec(**fields))

    assert next(iter(fields)) in pool.shows(reason=reason).status()["message"]


@pytest.mark.versions
@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"template": {"image": "busybox"}}, "resources.cpu and resources.memory are required"),
        ({"template": a_template_spec(hostNetwork=True)}, "hostNetwork is not allowed"),
        ({"template": a_template_spec(nodeName="a")}, "nodeName is chosen by Sandberth"),
        ({"metadata": {"labels": {names.WARM_LABEL: "a"}}}, "belong to Sandberth"),
        ({"maxAge": "1d"}, "such as 90s, 1h30m or 24h"),
        ({"ready": 10_001}, "spec.ready"),
        ({"selector": {"matchExpressions": [{"key": "a", "operator": "In"}]}}, "In and NotIn need values"),
    ],
)
def test_api_server_rejects_an_invalid_pool(objects, fields, words):
    assert words in refusal(lambda: objects.create(pool_body("default", **fields), dry_run="All"))


def test_example_pools_become_ready_with_the_requested_number_of_pods(objects, namespace, kubectl):
    kubectl("apply", "-n", namespace, "-f", str(ROOT / "manifests/examples/pools"))
    kubectl("wait", "-n", namespace, "--for=condition=Ready", "sandboxpools", "--all")

    examples = [yaml.safe_load(path.read_text()) for path in ROOT.glob("manifests/examples/pools/*")]
    assert len(objects.list("Pod", namespace)) == sum(example["spec"]["ready"] for example in examples)


@pytest.mark.smoke
@pytest.mark.versions
def test_admission_policies_limit_which_pods_the_operator_patches_and_which_configmaps_it_creates(
    sandboxes, objects, namespace
):
    operator = objects.impersonating(f"system:serviceaccount:{names.NAMESPACE}:{names.OPERATOR_SERVICE_ACCOUNT}")
    sandboxes.apply(image="alpine")
    (warm,) = Pool(objects, namespace).full().pods()
    sandboxes.has_phase("Running")
    label = {"metadata": {"labels": {names.POOL_LABEL: "pool"}}}
    image = [{"op": "replace", "path": "/spec/containers/0/image", "value": "alpine"}]

    def configmap(name):
        return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": namespace}}

    assert "only the metadata of Pods with" in refusal(lambda: operator.patch("Pod", "box", label, namespace))
    assert "only the metadata of Pods with" in refusal(lambda: operator.patch("Pod", warm, image, namespace))
    assert "only the ConfigMap" in refusal(lambda: operator.create(configmap("other")))
    assert "only the operator" in refusal(lambda: objects.create(configmap(launcher.CONFIGMAP)))
