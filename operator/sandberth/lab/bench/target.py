"""Defines what a benchmark creates: Sandboxes, plain Pods, or copies of an object from a manifest file."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from sandberth.kube import names
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import ApiError
from sandberth.kube.documents import read_documents, text_of
from sandberth.lab.bench.errors import BenchError, TemplateError
from sandberth.lab.bench.parameters import POD_TARGET, SANDBOX_TARGET, SCORED_POD_TARGET, WARM_TARGET, BenchParameters
from sandberth.lab.burst.readiness import Readiness, parse_readiness
from sandberth.lab.burst.resources import PODS, POOLS, SANDBOXES, ApiResource, Body

LABEL = "app.kubernetes.io/managed-by"
LABEL_VALUE = "sandberth-bench"


@dataclass(frozen=True, slots=True)
class Target:
    """A kind of object to benchmark. `make` builds its manifest from a CPU size, without name and namespace."""

    name: str
    source: str  # The name of the benchmark target in error messages: a --target option or a manifest's path.
    resource: ApiResource
    make: Callable[[str], Body]
    readiness: Readiness | None
    # The objects that make up the benchmark target's warm pool, such as a SandboxPool. Each is
    # created under its `name`.
    pool: tuple[Target, ...] = ()
    scheduler: str = ""  # The `schedulerName` of plain Pods, or empty for the default scheduler.
    no_requests: bool = False

    @property
    def is_pod(self) -> bool:
        return self.resource == PODS

    def body(self, namespace: str, name: str, cpu: str) -> Body:
        """Return the manifest of one object, with the benchmark's label, and its name for {name} in a command."""
        body = self.make(cpu)
        metadata = dict(body.get("metadata") or {})
        metadata.pop("generateName", None)
        labels = {**(metadata.get("labels") or {}), LABEL: LABEL_VALUE}
        if self.resource == SANDBOXES and (command := body.get("spec", {}).get("command")):
            body = {**body, "spec": {**body["spec"], "command": [word.replace("{name}", name) for word in command]}}
        return {**body, "metadata": {**metadata, "name": name, "namespace": namespace, "labels": labels}}


async def find_targets(client: Client, parameters: BenchParameters) -> list[Target]:
    """Resolve the values of --target. Raises BenchError if the cluster does not serve a target's resource."""
    targets = []
    for name in parameters.targets:
        if name == SANDBOX_TARGET:
            await _require_sandberth(client)
            target = Target(name, "--target sandbox", SANDBOXES, _sandbox_maker(parameters), Readiness())
        elif name == WARM_TARGET:
            if names.SANDBOXPOOLS not in await _require_sandberth(client):
                raise BenchError(
                    "--target warm: this cluster does not serve SandboxPools; apply the CRDs of this version"
                )
            target = Target(name, "--target warm", SANDBOXES, _sandbox_maker(parameters), Readiness())
            target = with_sandbox_pool(target, on_claim=bool(parameters.on_claim))
        elif name in (POD_TARGET, SCORED_POD_TARGET):
            scheduler = names.SCHEDULER_NAME if name == SCORED_POD_TARGET else ""
            target = Target(name, f"--target {name}", PODS, _pod_maker(parameters, scheduler), Readiness())
            target = replace(target, scheduler=scheduler, no_requests=parameters.no_requests)
        else:
            template = load_template(Path(name))
            resource = await _served(client, name, template)
            rule = Readiness() if resource == PODS else parse_readiness(parameters.ready_when)
            pool = await _load_pool(client, parameters.pool_file) if parameters.pool_file else ()
            target = Target(Path(name).stem, name, resource, _copier(template), rule, pool)
        targets.append(target)
    repeated = {each.name for each in targets if [other.name for other in targets].count(each.name) > 1}
    if repeated:
        raise BenchError(f"two targets are called {min(repeated)!r}: give their files different names")
    return targets


def with_sandbox_pool(target: Target, *, on_claim: bool) -> Target:
    """Return the benchmark target with a SandboxPool whose template matches the target's Sandboxes."""

    def make(cpu: str) -> Body:
        template = {"spec": target.make(cpu)["spec"]}
        spec = {"ready": 1, "start": "OnClaim" if on_claim else "AtOnce", "template": template}
        return {"apiVersion": names.API_VERSION, "kind": names.SANDBOXPOOL_KIND, "spec": spec}

    return replace(target, pool=(Target("pool", target.source, POOLS, make, None),))


def size_field(body: Body) -> str | None:
    """Return the key in `spec` that holds the size of a pool, or None for another object."""
    spec = body.get("spec")
    return next((key for key in ("replicas", "ready") if isinstance(spec, dict) and key in spec), None)


async def _load_pool(client: Client, source: str) -> tuple[Target, ...]:
    bodies = [_checked(source, each) for each in _documents(Path(source), "check --pool-file")]
    if sum(size_field(each) is not None for each in bodies) != 1:
        raise TemplateError(source, "spec.replicas", "set it, or spec.ready, in exactly one object: the pool")
    parts = []
    for body in bodies:
        name = (body.get("metadata") or {}).get("name")
        if not name or not isinstance(name, str):
            raise TemplateError(source, "metadata.name", f"give the {body['kind']} a name")
        parts.append(Target(name, source, await _served(client, source, body), _copier(body), None))
    return tuple(parts)


def load_template(path: Path) -> Body:
    """Return the one object of a YAML or JSON file. Raises TemplateError, which names the field."""
    documents = _documents(path, "a target is sandbox, warm, pod, scored-pod or a file")
    if len(documents) != 1:
        raise TemplateError(str(path), "", f"holds {len(documents)} objects; a target is one")
    return _checked(str(path), documents[0])


def _documents(path: Path, hint: str) -> list[Any]:
    source = str(path)
    try:
        return read_documents(text_of(path.read_bytes()))
    except OSError as error:
        raise TemplateError(source, "", f"cannot be read: {error.strerror}; {hint}") from error
    except ValueError as error:
        raise TemplateError(source, "", f"is not YAML: {error}") from error


def _checked(source: str, document: Any) -> Body:
    if not isinstance(document, dict):
        raise TemplateError(source, "", "is not a Kubernetes object")
    for field in ("apiVersion", "kind"):
        if not isinstance(document.get(field), str) or not document[field]:
            raise TemplateError(source, field, "is missing" if field not in document else "is not a string")
    if document["apiVersion"].count("/") > 1:
        raise TemplateError(source, "apiVersion", f"{document['apiVersion']!r} is not GROUP/VERSION")
    metadata = document.get("metadata")
    if metadata is not None and not isinstance(metadata, dict):
        raise TemplateError(source, "metadata", "is not a mapping")
    if not isinstance((metadata or {}).get("labels") or {}, dict):
        raise TemplateError(source, "metadata.labels", "is not a mapping")
    if "items" in document:
        raise TemplateError(source, "items", "a list; a target is one object")
    return document


async def check_accepted(client: Client, target: Target, namespace: str, cpu: str) -> None:
    """Have the API server validate one object without storing it. Raises BenchError with the server's message."""
    body = target.body(namespace, "bench-dry-run", cpu)
    try:
        await client.post(target.resource.path(namespace), body, {"dryRun": "All", "fieldValidation": "Strict"})
    except ApiError as error:
        causes = [cause for cause in error.details.get("causes") or [] if isinstance(cause, Mapping)]
        fields = "; ".join(f"{each.get('field', '')}: {each.get('message', '')}".strip(": ") for each in causes)
        text = " ".join((fields or error.message).split())
        raise BenchError(
            f"{target.source}: the API server rejects it ({error.reason or error.status}): {text}"
        ) from error


async def _require_sandberth(client: Client) -> set[str]:
    """Return the resources of Sandberth's API group. Raises BenchError if the cluster does not serve the group."""
    try:
        served = await client.get(f"/apis/{names.API_VERSION}")
    except ApiError as error:
        if error.status == 404:
            raise BenchError(
                "Sandberth is not installed in this cluster (it does not serve sandboxes.sandberth.dev); see "
                "docs/install.md, or use --bed to create a local cluster"
            ) from error
        raise
    return {each["name"] for each in served.get("resources") or []}


async def _served(client: Client, source: str, template: Body) -> ApiResource:
    """Look up the API resource for the manifest's kind with API discovery."""
    group, _, version = template["apiVersion"].rpartition("/")
    try:
        answer = await client.get(f"/apis/{group}/{version}" if group else f"/api/{version}")
    except ApiError as error:
        if error.status == 404:
            message = f"{template['apiVersion']} is not served by this cluster; are its CRDs installed?"
            raise TemplateError(source, "apiVersion", message) from error
        raise
    for each in answer.get("resources") or []:
        if each.get("kind") == template["kind"] and "/" not in each["name"]:
            if not each.get("namespaced"):
                raise TemplateError(
                    source, "kind", f"{template['kind']} is cluster-scoped; a target lives in a namespace"
                )
            return ApiResource(group, version, each["name"])
    raise TemplateError(source, "kind", f"{template['apiVersion']} has no kind {template['kind']} in this cluster")


def _sandbox_maker(parameters: BenchParameters) -> Callable[[str], Body]:
    def make(cpu: str) -> Body:
        spec: Body = {
            "image": parameters.image,
            "resources": {"cpu": cpu, "memory": parameters.memory},
        }
        if parameters.on_claim:
            spec["command"] = list(parameters.on_claim)
        if parameters.node_labels:
            spec["placement"] = {"nodeSelector": dict(parameters.node_labels)}
        return {"apiVersion": names.API_VERSION, "kind": names.SANDBOX_KIND, "spec": spec}

    return make


def _pod_maker(parameters: BenchParameters, scheduler: str) -> Callable[[str], Body]:
    """Return a function that builds unscheduled Pods like Sandberth's: one container and no service account token."""

    def make(cpu: str) -> Body:
        resources = {
            "requests": {"cpu": cpu, "memory": parameters.memory},
            "limits": {"cpu": cpu, "memory": parameters.memory},
        }
        container = {
            "name": "main",
            "image": parameters.image,
            "resources": {} if parameters.no_requests else resources,
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        }
        spec: Body = {
            "restartPolicy": "Never",
            "automountServiceAccountToken": False,
            "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [container],
        }
        if parameters.node_labels:
            spec["nodeSelector"] = dict(parameters.node_labels)
        if scheduler:
            spec["schedulerName"] = scheduler
        return {"apiVersion": "v1", "kind": "Pod", "spec": spec}

    return make


def _copier(template: Body) -> Callable[[str], Body]:
    """Return a function that copies the manifest unchanged and ignores the requested CPU size."""
    return lambda _cpu: dict(template)
