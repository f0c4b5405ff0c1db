"""A mutating webhook for the Pods of one namespace. It runs beside the API server, and listens only on its loopback."""

import base64
import json
from contextlib import contextmanager

from tests.kind.resources import a_container, a_pod
from tests.support.certificates import self_signed

_KIND = "MutatingWebhookConfiguration"
_SERVER = """
import http.server, json, pathlib, signal, ssl, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
patch, pem = sys.argv[1:]

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        uid = review.pop("request")["uid"]
        review["response"] = {"uid": uid, "allowed": True, "patchType": "JSONPatch", "patch": patch}
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(review).encode())

pathlib.Path("/dev/shm/pem").write_text(pem)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("/dev/shm/pem")
server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
server.socket = tls.wrap_socket(server.socket, server_side=True)
print(server.server_port, flush=True)
server.serve_forever()
"""


def _encoded(text):
    return base64.b64encode(text.encode()).decode()


@contextmanager
def injecting(cluster, namespace, folder, init_container):
    """Give each new Pod this init container, in place of any others."""
    pair = self_signed(folder, "webhook", "127.0.0.1")
    certificate = pair.certificate.read_text()
    patch = json.dumps([{"op": "add", "path": "/spec/initContainers", "value": [init_container]}])
    server = a_container(command=["python3", "-c", _SERVER, _encoded(patch), certificate + pair.key.read_text()])
    cluster.apply(a_pod("webhook", cluster.control_plane, server, hostNetwork=True), namespace)
    cluster.kubectl("wait", "--namespace", namespace, "--for=condition=Ready", "--timeout=60s", "pod/webhook")
    port = int(cluster.wait(lambda: cluster.logs("webhook", namespace), "the webhook listens"))
    hook = {
        "name": "inject.example.com",
        "clientConfig": {"url": f"https://127.0.0.1:{port}/", "caBundle": _encoded(certificate)},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    version = "admissionregistration.k8s.io/v1"
    dry_run = ("run", "probe", "--namespace", namespace, "--image=none", "--dry-run=server", "--output=json")
    cluster.apply({"apiVersion": version, "kind": _KIND, "metadata": {"name": namespace}, "webhooks": [hook]})
    try:
        cluster.wait(lambda: "initContainers" in cluster.kubectl(*dry_run).stdout, "the webhook is in force")
        yield
    finally:
        cluster.kubectl("delete", _KIND, namespace)
