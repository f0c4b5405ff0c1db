"""The kinds of object that a burst can consist of."""

from dataclasses import dataclass
from typing import Any

from sandberth.kube import names
from sandberth.kube.api.paths import path_of

Body = dict[str, Any]


@dataclass(frozen=True, slots=True)
class ApiResource:
    group: str
    version: str
    plural: str

    def path(self, namespace: str, name: str | None = None) -> str:
        return path_of(self.group, self.version, self.plural, namespace=namespace, name=name)


PODS = ApiResource("", "v1", "pods")
SANDBOXES = ApiResource(names.GROUP, names.VERSION, names.SANDBOXES)
POOLS = ApiResource(names.GROUP, names.VERSION, names.SANDBOXPOOLS)


def sandbox(name: str, spec: Body) -> Body:
    return {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "metadata": {"name": name}, "spec": spec}


def pod(name: str, spec: Body) -> Body:
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
