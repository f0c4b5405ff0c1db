"""Failed writes, by kind of error: a Sandbox reports the reason, retries sparingly and ends up with one Pod."""

import socket
from collections import Counter
from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.integration.conftest import Kubectl
from tests.integration.support.applying import an_image_spec
from tests.integration.support.faulty import Faulty
from tests.integration.support.harness import Object, Objects, wait_for
from tests.integration.support.history import History
from tests.integration.support.node_group import slow_creates
from tests.integration.support.sandboxes import Sandboxes, ready_pod, wait_until_views_match_pods
from tests.long.chaos.proxy import LOOPBACK
from tests.long.chaos.rules import Fault, Rule

pytestmark = pytest.mark.integration

CREATE = {"verbs": ("create",), "resources": ("pods",)}
STATUS = {"verbs": ("update",), "resources": ("sandboxes/status",)}
DELETE = {"verbs": ("delete",), "resources": ("pods",)}
REPORTED_SECONDS = 20
MAX_POSTS = 8  # The retry backoff doubles, so eight requests to create the same Pod take at least 19 seconds.


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, faulty: Faulty) -> Iterator[Sandboxes]:
    yield Sandboxes(objects, namespace)
    faulty.network.heal()


def an_answer(status: int, **fields: object) -> dict[str, object]:
    return {"fault": Fault.STATUS, "status": status, **fields}


TRANSIENT = [
    pytest.param(an_answer(429, retry_after_seconds=1), id="429-with-Retry-After"),
    pytest.param(an_answer(429), id="429"),
    pytest.param(an_answer(500), id="500"),
    pytest.param(an_answer(503), id="503"),
    pytest.param(an_answer(504), id="504"),
    pytest.param(an_answer(409), id="409-Conflict"),
    pytest.param({"fault": Fault.DROP}, id="not-delivered"),
    pytest.param({"fault": Fault.RESET}, id="reset"),
    pytest.param({"fault": Fault.CUT}, id="stored-and-the-answer-lost"),
    pytest.param({"fault": Fault.DELAY, "seconds": 1.0}, id="slow"),
]
REFUSED = [
    pytest.param((403, "exceeded quota: injected", "QuotaExceeded"), id="403-quota"),
    pytest.param((403, 'violates PodSecurity "restricted"', "RefusedByPolicy"), id="403-PodSecurity"),
    pytest.param((403, 'User "x" cannot create resource "pods"', "RefusedByPolicy"), id="403-rights"),
    pytest.param((422, "Pod is invalid: injected", "InvalidPod"), id="422"),
]


@pytest.mark.smoke
@pytest.mark.parametrize("answer", TRANSIENT)
def test_pod_create_is_retried_after_transient_errors_and_yields_one_pod(
    sandboxes: Sandboxes, faulty: Faulty, answer: dict[str, object]
) -> None:
    before = faulty.posts()
    faulty.proxy.rules = [Rule(**answer, **CREATE, namespace=sandboxes.namespace, count=2)]

    sandboxes.apply()
    ready_pod(sandboxes)

    assert sandboxes.one_pod_each()
    assert sandboxes.status()["placement"]["attempt"] == 1
    assert faulty.posts() - before <= 3


@pytest.mark.parametrize("answer", REFUSED)
def test_rejected_pod_create_is_reported_in_the_sandbox_status_and_retried(
    sandboxes: Sandboxes, faulty: Faulty, history: History, answer: tuple[int, str, str]
) -> None:
    status, message, reason = answer
    before = faulty.posts()
    rule = Rule(Fault.STATUS, **CREATE, namespace=sandboxes.namespace, status=status, message=message, count=2)
    faulty.proxy.rules = [rule]

    sandboxes.apply()

    history.wait_for_reason("Placed", reason, message, seconds=REPORTED_SECONDS)
    ready_pod(sandboxes)
    assert faulty.posts() - before == 3
    assert sandboxes.status()["placement"]["attempt"] == 1


def test_unanswered_pod_create_keeps_its_reservation_and_is_reported_in_the_status(
    sandboxes: Sandboxes, faulty: Faulty
) -> None:
    faulty.proxy.rules = [Rule(Fault.STATUS, **CREATE, namespace=sandboxes.namespace, status=503)]
    before = faulty.posts()
    sandboxes.apply()

    sandboxes.has_reason("Placed", "CreateUnanswered", seconds=REPORTED_SECONDS)
    assert faulty.metric("sandberth_creates_in_progress") == 1
    assert faulty.posts() - before <= MAX_POSTS
    faulty.network.heal()

    ready_pod(sandboxes)
    wait_until_views_match_pods(sandboxes.objects)
    assert faulty.metric("sandberth_creates_in_progress") == 0


def test_slow_pod_create_is_reported_in_the_status_while_it_is_in_flight(
    sandboxes: Sandboxes, faulty: Faulty, history: History
) -> None:
    before = faulty.posts()
    faulty.proxy.rules = [Rule(Fault.DELAY, **CREATE, namespace=sandboxes.namespace, seconds=12, count=1)]

    sandboxes.apply()

    history.wait_for_reason("Placed", "CreateUnanswered", "not answered yet", seconds=10)
    assert sandboxes.pod() is None
    sandboxes.has_phase("Running", seconds=40)
    assert sandboxes.one_pod_each()
    assert faulty.posts() - before == 1


@pytest.mark.parametrize("answer", TRANSIENT)
def test_status_write_is_retried_after_transient_errors_without_a_second_pod_create(
    sandboxes: Sandboxes, faulty: Faulty, answer: dict[str, object]
) -> None:
    before = faulty.posts()
    faulty.proxy.rules = [Rule(**answer, **STATUS, namespace=sandboxes.namespace, count=2)]

    sandboxes.apply()
    ready_pod(sandboxes)

    assert sandboxes.one_pod_each()
    assert faulty.posts() - before == 1


@pytest.mark.parametrize("answer", TRANSIENT)
def test_pod_of_a_deleted_sandbox_is_removed_despite_a_transient_delete_error(
    sandboxes: Sandboxes, faulty: Faulty, answer: dict[str, object]
) -> None:
    sandboxes.apply()
    ready_pod(sandboxes)
    faulty.proxy.rules = [Rule(**answer, **DELETE, namespace=sandboxes.namespace, count=1)]

    sandboxes.delete()

    sandboxes.is_gone()
    wait_for(lambda: faulty.metric("sandberth_sandboxes") == 0, what="the operator knows")


def test_pending_sandbox_causes_no_repeated_writes_while_nothing_changes(sandboxes: Sandboxes, faulty: Faulty) -> None:
    sandboxes.apply(spec=an_image_spec("100m", "900Ti"))
    sandboxes.has_reason("Placed", "NoEligibleNode")
    before = Counter(faulty.proxy.asked)
    slow = slow_creates(faulty.program)

    sandboxes.apply("later")
    ready_pod(sandboxes, "later")
    # Wait up to ten seconds for the next update of the NodeCapacity statuses. If the operator needlessly sends a
    # request again in that time, the request counts below are too high and the test fails.
    wait_until_views_match_pods(sandboxes.objects)

    asked = Counter(faulty.proxy.asked) - before
    assert asked["create", "pods"] == 1
    # The Sandbox that starts needs two status writes. The Sandbox that fits on no node may need one, to update its
    # message.
    assert asked["update", "sandboxes/status"] <= 3 + slow_creates(faulty.program) - slow


@pytest.mark.parametrize("reason", ["", "NotFound"])
def test_404_from_a_proxy_does_not_make_the_operator_treat_a_sandbox_as_deleted(
    sandboxes: Sandboxes, faulty: Faulty, reason: str
) -> None:
    sandboxes.apply()
    uid = ready_pod(sandboxes)["metadata"]["uid"]
    absent = Rule(Fault.STATUS, ("get", "update", "delete"), namespace=sandboxes.namespace, status=404, reason=reason)
    absent.message = "404 page not found"
    faulty.proxy.rules = [absent]

    sandboxes.objects.patch("Pod", "box", {"status": {"podIP": "10.1.2.3"}}, sandboxes.namespace, status=True)

    wait_for(lambda: absent.fired >= 3, 20, "the operator receives a 404 for the Sandbox")
    faulty.network.heal()
    wait_for(lambda: sandboxes.status().get("podIP") == "10.1.2.3", 20, "the status is written")
    assert ready_pod(sandboxes)["metadata"]["uid"] == uid
    sandboxes.delete()
    sandboxes.is_gone()


# --- webhooks ---


def a_webhook(namespace: str, port: int) -> Object:
    return {
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": f"hook-{namespace}"},
        "webhooks": [
            {
                "name": "hook.example.com",
                "clientConfig": {"url": f"https://{LOOPBACK}:{port}/"},
                "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
                "sideEffects": "None",
                "admissionReviewVersions": ["v1"],
                "timeoutSeconds": 1,
                "failurePolicy": "Fail",
            }
        ],
    }


@pytest.mark.parametrize("trouble", ["down", "slow"])
def test_a_webhook_that_is_down_or_slow_delays_a_sandbox_and_does_not_fail_it(
    sandboxes: Sandboxes, faulty: Faulty, history: History, kubectl: Kubectl, trouble: str
) -> None:
    objects = sandboxes.objects
    kind = "ValidatingWebhookConfiguration"
    name = f"hook-{sandboxes.namespace}"

    def is_called() -> bool:
        dry_run = kubectl("run", "dry", "--image=x", "--dry-run=server", "-n", sandboxes.namespace, check=False)
        return "failed calling webhook" in dry_run.stderr

    with closing(socket.socket()) as listener:
        listener.bind((LOOPBACK, 0))
        if trouble == "slow":
            listener.listen()  # Nothing reads from this socket, so the API server's webhook call times out.
        objects.create(a_webhook(sandboxes.namespace, listener.getsockname()[1]))
        try:
            wait_for(is_called, what="the API server calls the webhook")
            before = faulty.posts()
            sandboxes.apply()
            history.wait_for_reason("Placed", "RefusedByPolicy", "failed calling webhook", seconds=REPORTED_SECONDS)
            sandboxes.has_reason("Placed", "RefusedByPolicy")
            assert faulty.posts() - before <= MAX_POSTS
        finally:
            objects.delete(kind, name)

    ready_pod(sandboxes)
    assert sandboxes.one_pod_each()
