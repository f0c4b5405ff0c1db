"""Installs the example's key proxy in a namespace, with a mock in the place of both real hosts."""

import json
import secrets
from pathlib import Path

import yaml

from tests.kind.agents.images import load_nginx
from tests.kind.driver import IMAGE
from tests.support.certificates import self_signed

EXAMPLE = Path(__file__).parents[3] / "manifests/examples/key-proxy"
LABELS = {"uses-key-proxy": "true"}
APIS = ("anthropic", "openai")
_MOCK = f"""
apiVersion: v1
kind: Pod
metadata: {{name: mock, labels: {{app: mock}}}}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {{runAsNonRoot: true, seccompProfile: {{type: RuntimeDefault}}}}
  containers:
  - name: mock
    image: {IMAGE}
    command: [python3, /mock/mock.py]
    securityContext: {{allowPrivilegeEscalation: false, capabilities: {{drop: [ALL]}}}}
    startupProbe: {{tcpSocket: {{port: 8443}}, periodSeconds: 1, failureThreshold: 100}}
    volumeMounts: [{{name: mock, mountPath: /mock}}]
  volumes: [{{name: mock, configMap: {{name: mock}}}}]
"""


class KeyProxy:
    def __init__(self, cluster, namespace, folder):
        self._cluster = cluster
        self._namespace = namespace
        self.keys = {api: f"made-up-{secrets.token_hex(16)}" for api in APIS}
        self.hosts = {api: f"{api}.{namespace}.svc.cluster.local" for api in APIS}
        example = self._example()
        cluster.apply([*self._mock_and_settings(folder), *example], namespace)
        self.kubectl("wait", "--for=condition=Ready", "pod/mock", "--timeout=110s")
        self.kubectl("rollout", "status", "deployment/key-proxy", "--timeout=110s")
        self.address = self.kubectl("get", "service", "key-proxy", "--output=jsonpath={.spec.clusterIP}")
        self.url = f"http://{self.address}:8080"
        self.variables = {
            "ANTHROPIC_BASE_URL": self.url,
            "ANTHROPIC_API_KEY": "unused",
            "OPENAI_BASE_URL": f"{self.url}/v1",
            "OPENAI_API_KEY": "unused",
        }

    def kubectl(self, *arguments):
        return self._cluster.kubectl("--namespace", self._namespace, *arguments).stdout

    def take_requests(self):
        """Return what the mock has received since the last call."""
        lines = self._in_mock("touch /tmp/requests; cat /tmp/requests; : >/tmp/requests").splitlines()
        return [json.loads(line) for line in lines]

    def serve_certificate(self, name):
        self._in_mock(f"echo {name} >/tmp/certificate")

    def _in_mock(self, script):
        return self._cluster.exec("mock", "sh", "-c", script, namespace=self._namespace)

    def _example(self):
        objects = list(yaml.safe_load_all(self._cluster.kubectl("kustomize", str(EXAMPLE)).stdout))
        (deployment,) = (each for each in objects if each["kind"] == "Deployment")
        (container,) = deployment["spec"]["template"]["spec"]["containers"]
        container["image"] = load_nginx(self._cluster, container["image"])
        variables = {each["name"]: each for each in container["env"]}
        for api, host in self.hosts.items():
            variables[f"{api.upper()}_HOST"]["value"] = host
        text = yaml.safe_dump_all(objects, width=10_000)
        assert not any(f"api.{api}.com" in text for api in APIS), "the proxy must never point at a real host"
        return objects

    def _mock_and_settings(self, folder):
        own_name = f"*.{self._namespace}.svc.cluster.local"
        certificates = {}
        files = self.keys | {"mock.py": Path(__file__).with_name("mock_model.py").read_text()}
        for choice, name in {"right": own_name, "other-name": "other.test", "other-issuer": own_name}.items():
            pair = self_signed(folder, name)
            certificates[choice] = pair.certificate.read_text()
            files[f"{choice}.pem"] = pair.key.read_text() + certificates[choice]
        service = {"selector": {"app": "mock"}, "ports": [{"port": 443, "targetPort": 8443}]}
        return [
            _object("ConfigMap", "mock", data=files),
            yaml.safe_load(_MOCK),
            *(_object("Service", api, spec=service) for api in APIS),
            _object("ConfigMap", "key-proxy-ca", data={"ca.crt": certificates["right"] + certificates["other-name"]}),
            # A key from a file ends with a newline.
            _object("Secret", "model-keys", stringData={api: f"{key}\n" for api, key in self.keys.items()}),
        ]


def _object(kind, name, **fields):
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}
