"""Failed pool and claim writes: the Sandbox still gets one Pod, and no warm Pod is used twice or leaked."""

import pytest

from sandberth.kube import names
from tests.integration.support.harness import wait_for
from tests.integration.support.pools import SMALL, Pool, settled_pod
from tests.integration.support.sandboxes import Sandboxes
from tests.long.chaos.rules import Fault, Rule

pytestmark = pytest.mark.integration

CREATE = {"verbs": ("create",), "resources": ("pods",)}
STATUS = {"verbs": ("update",), "resources": ("sandboxes/status",)}
PATCH = {"verbs": ("patch",), "resources": ("pods",)}


@pytest.fixture
def sandboxes(objects, namespace, faulty):
    yield Sandboxes(objects, namespace)
    faulty.network.heal()


def interrupted_claim(sandboxes, faulty, **fields):
    """Create a Sandbox whose claim of a warm Pod is interrupted after the status write, and return the Pod's name."""
    faulty.proxy.rules = [Rule(Fault.DROP, **PATCH)]
    sandboxes.apply(**fields)
    return sandboxes.has_phase("Running")["podName"]


@pytest.mark.parametrize(
    "fault",
    [{"fault": Fault.CUT}, {"fault": Fault.DROP}, {"fault": Fault.STATUS}, {"fault": Fault.STATUS, "status": 409}],
    ids=["response-lost", "not-delivered", "500", "409"],
)
def test_pool_fills_and_serves_a_sandbox_although_each_kind_of_api_write_fails_once(sandboxes, faulty, fault):
    rules = faulty.proxy.rules = [Rule(**fault, **write, count=1) for write in (CREATE, STATUS, PATCH)]
    pool = Pool(sandboxes.objects, sandboxes.namespace, ready=2).full()

    sandboxes.apply()

    assert settled_pod(sandboxes)["metadata"]["labels"][names.ATTEMPT_LABEL].endswith(".1")
    pool.shows(ready=2, used=1, lastSlot=3)
    assert len(sandboxes.objects.list("Pod", sandboxes.namespace)) == 3
    assert [rule.fired for rule in rules] == [1, 1, 1]


def test_new_leader_completes_an_interrupted_handover_of_a_warm_pod_and_gives_that_pod_to_no_other_sandbox(
    sandboxes, faulty
):
    Pool(sandboxes.objects, sandboxes.namespace, start="OnClaim").full()
    name = interrupted_claim(sandboxes, faulty, command=["first"])
    faulty.program.kill()
    faulty.network.heal()
    sandboxes.apply("another", command=["second"])

    faulty.program.restart()

    assert settled_pod(sandboxes)["metadata"]["name"] == name
    assert sandboxes.pod(name)["metadata"]["annotations"][names.PROGRAM_ANNOTATION] == "A5:first."
    assert settled_pod(sandboxes, "another")["metadata"]["labels"][names.ATTEMPT_LABEL].endswith(".1")


def test_warm_pod_is_deleted_if_the_sandbox_that_is_taking_it_is_deleted_before_the_handover_ends(sandboxes, faulty):
    Pool(sandboxes.objects, sandboxes.namespace).full()
    name = interrupted_claim(sandboxes, faulty)

    sandboxes.delete()

    wait_for(lambda: sandboxes.pod(name) is None)


def test_sandbox_fails_if_it_expires_while_it_is_claiming_a_warm_pod(sandboxes, faulty):
    Pool(sandboxes.objects, sandboxes.namespace).full()
    interrupted_claim(sandboxes, faulty)

    sandboxes.patch(spec={"lifetime": {"shutdownTime": "2020-01-01T00:00:00Z"}})

    assert "startedAt" not in sandboxes.has_phase("Failed")


def test_sandbox_with_recovery_never_gets_a_new_pod_if_the_api_server_refuses_the_patch_to_take_a_warm_pod(
    sandboxes, faulty
):
    Pool(sandboxes.objects, sandboxes.namespace, ready=2).full()
    faulty.proxy.rules = [Rule(Fault.STATUS, **PATCH, status=403, message="a webhook says no")]
    faulty.proxy.rules.append(Rule(Fault.STATUS, **STATUS, containing=b"PodLost", count=2))

    sandboxes.apply(recovery="Never")

    assert settled_pod(sandboxes)["metadata"]["name"] == "box"
    assert "a webhook says no" in sandboxes.message("Placed")


def test_sandbox_claims_no_warm_pod_if_a_request_to_create_its_own_pod_may_still_succeed(sandboxes, faulty):
    pool = Pool(sandboxes.objects, sandboxes.namespace).full()
    faulty.program.kill()
    sandboxes.apply()
    status = {"status": {"placement": {"coldAttempt": 1}}}
    sandboxes.objects.patch(names.SANDBOX_KIND, "box", status, sandboxes.namespace, status=True)

    faulty.program.restart()
    assert settled_pod(sandboxes)["metadata"]["name"] == "box"

    pool.patch(ready=0)
    pool.full()
    rule = Rule(Fault.DROP, **CREATE)
    faulty.proxy.rules = [rule]
    sandboxes.apply("second")
    wait_for(lambda: rule.fired)
    assert sandboxes.status("second")["placement"]["coldAttempt"] == 1


def test_pod_created_late_by_a_former_leader_is_deleted_if_the_sandbox_already_claimed_a_warm_pod(sandboxes):
    Pool(sandboxes.objects, sandboxes.namespace).full()
    sandboxes.apply()
    claimed = settled_pod(sandboxes)
    metadata = {key: claimed["metadata"][key] for key in ("namespace", "ownerReferences", "labels")} | {"name": "box"}
    spec = {"nodeName": claimed["spec"]["nodeName"], "containers": [{"name": "main", "image": SMALL["image"]}]}

    sandboxes.objects.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})

    assert settled_pod(sandboxes)["metadata"]["uid"] == claimed["metadata"]["uid"]
