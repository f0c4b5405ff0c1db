"""A mutating admission webhook that changes the Pods of one namespace before they are stored."""

import base64
import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from threading import Event

from sandberth.lab.cluster.pki import Authority
from tests.integration.support.harness import Object, Objects
from tests.support.certificates import Pair
from tests.support.http_fake import Reply, Request, http_fake

_LOOPBACK = "127.0.0.1"
_KIND = "MutatingWebhookConfiguration"


def _patching_reply(request: Request, patch: Sequence[Object]) -> Reply:
    review = request.body
    encoded = base64.b64encode(json.dumps(patch).encode()).decode()
    response = {"uid": review["request"]["uid"], "allowed": True, "patchType": "JSONPatch", "patch": encoded}
    return Reply({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response})


@contextmanager
def mutating_webhook(
    objects: Objects,
    namespace: str,
    folder: Path,
    patch: Sequence[Object],
    *,
    may_answer: Event | None = None,
    timeout_seconds: int = 10,
    condition: str = "true",
) -> Iterator[None]:
    """Apply a JSON patch to every Pod that is created in a namespace. The webhook hangs until `may_answer` is set."""

    def answer(request: Request) -> Reply:
        if may_answer is not None:
            may_answer.wait()
        return _patching_reply(request, patch)

    Authority(folder).issue_server("hook", (_LOOPBACK,))
    bundle = base64.b64encode((folder / "ca.crt").read_bytes()).decode()
    with http_fake(Pair(folder / "hook.crt", folder / "hook.key")) as server:
        server.answers["/"] = answer
        hook = {
            "name": "hook.example.com",
            "clientConfig": {"url": f"{server.url}/", "caBundle": bundle},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
            "matchConditions": [{"name": "condition", "expression": condition}],
            "sideEffects": "None",
            "timeoutSeconds": timeout_seconds,
            "admissionReviewVersions": ["v1"],
        }
        group = "admissionregistration.k8s.io/v1"
        try:
            objects.create({"apiVersion": group, "kind": _KIND, "metadata": {"name": namespace}, "webhooks": [hook]})
            yield
        finally:
            objects.delete(_KIND, namespace)
            if may_answer is not None:
                may_answer.set()
