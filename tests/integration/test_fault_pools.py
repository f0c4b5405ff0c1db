"""Each write of a pool or a claim goes wrong: the Sandbox gets one Pod, and no warm Pod is used twice or leaked."""

import pytest

from sandberth.kube import names
from tests.chaos.rules import Fault, Rule
from tests.integration.bed import wait_for
from tests.integration.boxes import Boxes
from tests.integration.pools import SMALL, Pool, settled_pod

pytestmark = pytest.mark.integration

CREATE = {"verbs": ("create",), "resources": ("pods",)}
STATUS = {"verbs": ("update",), "resources": ("sandboxes/status",)}
PATCH = {"verbs": ("patch",), "resources": ("pods",)}


@pytest.fixture
def boxes(objects, home, faulty):
    yield Boxes(objects, home)
    faulty.network.heal()


def interrupted_claim(boxes, faulty, **fields):
    """Create a Sandbox whose claim stops after the status write; return the name of its warm Pod."""
    faulty.proxy.rules = [Rule(Fault.DROP, **PATCH)]
    boxes.apply(**fields)
    return boxes.has_phase("Running")["podName"]


@pytest.mark.parametrize(
    "fault",
    [{"fault": Fault.CUT}, {"fault": Fault.DROP}, {"fault": Fault.STATUS}, {"fault": Fault.STATUS, "status": 409}],
    ids=["response-lost", "not-delivered", "500", "409"],
)
def test_every_write_fails_once(boxes, faulty, fault):
    rules = faulty.proxy.rules = [Rule(**fault, **write, count=1) for write in (CREATE, STATUS, PATCH)]
    pool = Pool(boxes.objects, boxes.namespace, ready=2).full()

    boxes.apply()

    assert settled_pod(boxes)["metadata"]["labels"][names.ATTEMPT_LABEL].endswith(".1")
    pool.shows(ready=2, used=1, lastSlot=3)
    assert len(boxes.objects.list("Pod", boxes.namespace)) == 3
    assert [rule.fired for rule in rules] == [1, 1, 1]


def test_a_new_leader_completes_the_claim_and_gives_that_pod_to_nobody_else(boxes, faulty):
    Pool(boxes.objects, boxes.namespace, start="OnClaim").full()
    name = interrupted_claim(boxes, faulty, command=["first"])
    faulty.program.kill()
    faulty.network.heal()
    boxes.apply("another", command=["second"])

    faulty.program.restart()

    assert settled_pod(boxes)["metadata"]["name"] == name
    assert boxes.pod(name)["metadata"]["annotations"][names.PROGRAM_ANNOTATION] == "A5:first."
    assert settled_pod(boxes, "another")["metadata"]["labels"][names.ATTEMPT_LABEL].endswith(".1")


def test_a_pod_that_a_deleted_sandbox_named_is_not_offered_again(boxes, faulty):
    Pool(boxes.objects, boxes.namespace).full()
    name = interrupted_claim(boxes, faulty)

    boxes.delete()

    wait_for(lambda: boxes.pod(name) is None)


def test_a_sandbox_that_expires_before_the_hand_over_has_failed(boxes, faulty):
    Pool(boxes.objects, boxes.namespace).full()
    interrupted_claim(boxes, faulty)

    boxes.patch(spec={"lifetime": {"shutdownTime": "2020-01-01T00:00:00Z"}})

    assert "startedAt" not in boxes.has_phase("Failed")


def test_a_rejected_claim_starts_cold_even_without_recovery(boxes, faulty):
    Pool(boxes.objects, boxes.namespace, ready=2).full()
    faulty.proxy.rules = [Rule(Fault.STATUS, **PATCH, status=403, message="a webhook says no")]
    faulty.proxy.rules.append(Rule(Fault.STATUS, **STATUS, containing=b"PodLost", count=2))

    boxes.apply(recovery="Never")

    assert settled_pod(boxes)["metadata"]["name"] == "box"
    assert "a webhook says no" in boxes.message("Placed")


def test_a_cold_create_that_may_still_arrive_rules_out_a_claim(boxes, faulty):
    pool = Pool(boxes.objects, boxes.namespace).full()
    faulty.program.kill()
    boxes.apply()
    status = {"status": {"placement": {"coldAttempt": 1}}}
    boxes.objects.patch(names.SANDBOX_KIND, "box", status, boxes.namespace, status=True)

    faulty.program.restart()
    assert settled_pod(boxes)["metadata"]["name"] == "box"

    pool.patch(ready=0)
    pool.full()
    (rule,) = faulty.proxy.rules = [Rule(Fault.DROP, **CREATE)]
    boxes.apply("second")
    wait_for(lambda: rule.fired)
    assert boxes.status("second")["placement"]["coldAttempt"] == 1


def test_a_late_cold_pod_of_a_former_leader_is_deleted(boxes):
    Pool(boxes.objects, boxes.namespace).full()
    boxes.apply()
    claimed = settled_pod(boxes)
    metadata = {key: claimed["metadata"][key] for key in ("namespace", "ownerReferences", "labels")} | {"name": "box"}
    spec = {"nodeName": claimed["spec"]["nodeName"], "containers": [{"name": "main", "image": SMALL["image"]}]}

    boxes.objects.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})

    assert settled_pod(boxes)["metadata"]["uid"] == claimed["metadata"]["uid"]
