"""A mutating admission webhook that changes the Pods of one namespace before they are stored."""

import base64
import json
import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Event, Thread
from typing import ClassVar

from sandberth.lab.cluster.pki import Authority
from tests.integration.support.harness import Object, Objects

_LOOPBACK = "127.0.0.1"
_KIND = "MutatingWebhookConfiguration"


class _Server(ThreadingHTTPServer):
    request_queue_size = 200

    def handle_error(self, *_: object) -> None:
        """Ignore that the API server has given up on a request."""


class _Handler(BaseHTTPRequestHandler):
    patch: ClassVar[Sequence[Object]] = ()
    may_answer: ClassVar[Event | None] = None

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.may_answer is not None:
            self.may_answer.wait()
        patch = base64.b64encode(json.dumps(self.patch).encode()).decode()
        response = {"uid": review["request"]["uid"], "allowed": True, "patchType": "JSONPatch", "patch": patch}
        body = json.dumps({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - as the base class calls it
        """Suppress the request log."""


@contextmanager
def mutating_webhook(
    objects: Objects,
    namespace: str,
    folder: Path,
    patch: Sequence[Object],
    *,
    may_answer: Event | None = None,
    timeout_seconds: int = 10,
) -> Iterator[None]:
    """Apply a JSON patch to every Pod that is created in a namespace. The webhook hangs until `may_answer` is set."""
    Authority(folder).issue_server("hook", (_LOOPBACK,))
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(folder / "hook.crt", folder / "hook.key")
    server = _Server((_LOOPBACK, 0), type("Handler", (_Handler,), {"patch": patch, "may_answer": may_answer}))
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    Thread(target=server.serve_forever, daemon=True).start()
    bundle = base64.b64encode((folder / "ca.crt").read_bytes()).decode()
    hook = {
        "name": "hook.example.com",
        "clientConfig": {"url": f"https://{_LOOPBACK}:{server.server_port}/", "caBundle": bundle},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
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
        server.shutdown()
        server.server_close()
