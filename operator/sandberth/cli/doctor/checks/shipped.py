"""Loads the CRDs, admission policies and RBAC roles that this version of Sandberth installs."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import yaml

from sandberth.cli.doctor.checks.installation import Object, Right
from sandberth.kube import names
from sandberth.kube.assets import assets_directory

POOL_CRD = f"{names.SANDBOXPOOLS}.{names.GROUP}"
POOL_POLICY = f"pools.{names.GROUP}"
NETWORK_ADMISSION = tuple(f"network{name}.{names.GROUP}" for name in ("policies", "label", "minimum"))
UNBOUND_ADMISSION = tuple(f"{name}.{names.GROUP}" for name in ("podstatus", "podbinding", "foreignpods"))
_LOADER: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_FILES = (
    "crds/sandboxes.sandberth.dev.yaml",
    "crds/nodecapacities.sandberth.dev.yaml",
    "crds/sandboxpools.sandberth.dev.yaml",
    "manifests/base/admission-sandboxes.yaml",
    "manifests/base/admission-hostfeatures.yaml",
    "manifests/base/admission-reports.yaml",
    "manifests/base/admission-pools.yaml",
    "manifests/base/admission-network.yaml",
    "manifests/base/admission-unbound.yaml",
    "manifests/base/rbac-operator.yaml",
    "manifests/base/rbac-reporter.yaml",
    "manifests/components/api-reporter/rbac.yaml",
)
_EFFECTS = {
    ("list", "priorityclasses"): "waiting Sandboxes are not ordered by priority",
    ("get", "resourcequotas"): "warm Pods may be deleted for a quota that does not count them",
    ("list", "events"): "a Sandbox that is evicted for its disk use may count as Succeeded",
    ("update", "finalizers"): "a foreground deletion may return before the Pod is gone",
}
_NARROWING = (
    "matchResources", "matchConditions", "namespaceSelector", "objectSelector", "excludeResourceRules", "resourceNames",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Shipped:
    """The objects that Sandberth would install into `namespace`, by kind and name."""

    objects: Mapping[str, Mapping[str, Object]]
    namespace: str

    def of(self, kind: str) -> Mapping[str, Object]:
        return self.objects.get(kind, {})

    def rights(self, *accounts: str) -> Iterator[Right]:
        """Yield every permission that Sandberth's roles grant to the given service accounts."""
        for kind, namespace in (("ClusterRole", ""), ("Role", self.namespace)):
            for account in accounts:
                role = self.of(kind).get(account)
                yield from _rights_of(role, account, namespace) if role is not None else ()


def shipped(namespace: str) -> Shipped:
    """Load the packaged manifests for an installation in `namespace`. Raises ClusterError if they are missing."""
    folder = assets_directory()
    objects: dict[str, dict[str, Object]] = {}
    for file in _FILES:
        text = (folder / file).read_text(encoding="utf-8").replace(names.NAMESPACE, namespace)
        for document in yaml.load_all(text, Loader=_LOADER):
            if document:
                objects.setdefault(document["kind"], {})[document["metadata"]["name"]] = document
    return Shipped(objects, namespace)


def _rights_of(role: Object, account: str, namespace: str) -> Iterator[Right]:
    for rule in role["rules"]:
        for group in rule["apiGroups"]:
            for path in rule["resources"]:
                resource, _, subresource = path.partition("/")
                for name in rule.get("resourceNames") or ("",):
                    for verb in rule["verbs"]:
                        yield Right(account, verb, group, resource, subresource, name, namespace)


def effect_of_lacking(right: Right) -> str:
    """Return what does not work without an optional permission, or "" if Sandberth cannot do without it."""
    if right.account == names.OPERATOR_SERVICE_ACCOUNT:
        return _effect_on_operator(right)
    if (right.resource, right.subresource) == ("nodes", "metrics"):
        return "page cache may count as a Sandbox's memory, which misleads the ceiling and the advice under gVisor"
    return ""


def _effect_on_operator(right: Right) -> str:
    if right.resource == "configmaps" and right.namespace:
        return "the flags in force are not published"
    if right.resource in {"namespaces", names.NETWORK_POLICIES}:
        return "closed Sandboxes do not start"
    if right.resource == "pods" and right.subresource in {"binding", "status"}:
        return "it cannot use unbound Pods, and --scheduler-after leaves waiting Sandboxes to kube-scheduler"
    if effect := _EFFECTS.get((right.verb, right.subresource or right.resource)):
        return effect
    is_for_pools = (
        right.resource == names.SANDBOXPOOLS
        or (right.verb, right.resource) == ("patch", "pods")
        # Besides the flags ConfigMap, the ClusterRole covers the ConfigMap with the program that warm Pods run while
        # they wait for a command. Only pools need that one.
        or (right.resource == "configmaps" and right.name != names.FLAGS_CONFIGMAP)
    )
    return "warm pools do not work" if is_for_pools else ""


def contained(part: Any, whole: Any) -> bool:
    """Return whether `whole` contains `part`; the API server adds defaults to applied objects.

    Extra fields that narrow an admission policy are not defaults, so they count as a difference.
    """
    if isinstance(part, Mapping):
        return (
            isinstance(whole, Mapping)
            and all(
                contained(value, whole.get(key)) for key, value in part.items() if value not in ({}, []) or key in whole
            )
            and not any(whole.get(key) and not part.get(key) for key in _NARROWING)
        )
    if isinstance(part, list):
        return isinstance(whole, list) and len(part) == len(whole) and all(map(contained, part, whole))
    if isinstance(part, str):
        return isinstance(whole, str) and part.strip() == whole.strip()
    return bool(part == whole)
