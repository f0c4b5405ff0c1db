"""Validates a Sandbox and computes its requirements.

The API server rejects most invalid Sandboxes. This second check also uses the policy's parameters, the RuntimeClass and
claimed volumes. It covers Sandboxes that were stored while a policy was missing.
"""

from dataclasses import dataclass

import msgspec

from sandberth.control.cache.cluster import State
from sandberth.control.scheduling.volumes import MAX_CLAIMS_READ, get_if_permitted
from sandberth.core.nodes.constraints import Term
from sandberth.core.placement.fit import Requirements
from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.core.resources import Requests, Resources
from sandberth.kube import names
from sandberth.kube.api.paths import claim_path, namespace_path, runtime_class_path, volume_path
from sandberth.kube.podbuilding.building import base_pod_spec
from sandberth.kube.podbuilding.template import (
    chooses_nameservers,
    claims_of,
    parse_host_features,
    sandbox_refusals,
    uses_host_network,
)
from sandberth.kube.resources.constraints import RuntimeClass, constraints_of, volume_terms
from sandberth.kube.resources.poddecoding import spec_images
from sandberth.kube.resources.podrequests import PodSpecError, spec_nominal, spec_requests
from sandberth.kube.resources.sandbox import Sandbox, SandboxSpec


@dataclass(frozen=True, slots=True)
class Verdict:
    """Holds a Sandbox's requirements, or None and the reason why it may not run."""

    requirements: Requirements | None
    message: str = ""
    depends_on_other_objects: bool = False


class Validator:
    def __init__(self, state: State) -> None:
        self._state = state

    async def validate(self, sandbox: Sandbox) -> Verdict:
        """Validate a Sandbox. Raises ApiError or Unreachable if an object that it refers to cannot be read."""
        is_on_host = uses_host_network(sandbox.spec)
        if is_on_host:
            network = self._state.networks.network_for(sandbox)
            if network is not names.Network.OPEN:
                message = f"hostNetwork cannot be used with network {network}, because no policy applies to it"
                return Verdict(None, message)
        has_own_dns = chooses_nameservers(sandbox.spec)
        if has_own_dns and self._state.networks.network_for(sandbox) is names.Network.HOSTS:
            fix = "remove dnsPolicy and dnsConfig.nameservers from podTemplate.spec"
            return Verdict(None, f"with network Hosts the gateway is the only nameserver; {fix}")
        problems = sandbox_refusals(sandbox)
        if problems:
            # Reading which host features are allowed costs a request, so it is done only now.
            problems = sandbox_refusals(sandbox, await self._allowed_host_features())
        if problems:
            return Verdict(None, "; ".join(problems))
        try:
            runtime_class = await self._runtime_class(sandbox)
            claims = claims_of(sandbox.spec)
            volumes = await self.volumes(sandbox.namespace, claims)
            requirements = requirements_of(sandbox.spec, runtime_class, volumes, namespace=sandbox.namespace)
        except PodSpecError as error:
            return Verdict(None, str(error))
        depends_on_other_objects = runtime_class is not None or bool(claims) or is_on_host or has_own_dns
        return Verdict(requirements, depends_on_other_objects=depends_on_other_objects)

    async def _allowed_host_features(self) -> frozenset[str]:
        namespace = await self._state.api.get(namespace_path(self._state.settings.namespace))
        metadata = namespace["metadata"] if namespace else {}
        annotations = metadata.get("annotations") or {}
        return parse_host_features(annotations.get(names.HOST_FEATURES_ANNOTATION))

    async def volumes(self, namespace: str, claims: list[str]) -> tuple[tuple[Term, ...], ...]:
        """Return the node affinity of the volumes that the claims are already bound to.

        kube-scheduler makes the final check, but knowing the affinity avoids trying unsuitable nodes one by one.
        """
        found: list[tuple[Term, ...]] = []
        for name in claims[:MAX_CLAIMS_READ]:
            claim = await get_if_permitted(self._state, claim_path(namespace, name))
            volume_name = (claim.get("spec") or {}).get("volumeName")
            if not volume_name:
                continue
            volume = await get_if_permitted(self._state, volume_path(volume_name))
            if (terms := volume_terms(volume)) is not None:
                found.append(terms)
        return tuple(found)

    async def _runtime_class(self, sandbox: Sandbox) -> RuntimeClass | None:
        template = sandbox.spec.pod_template
        name = template.spec.get("runtimeClassName") if template is not None else sandbox.spec.runtime_class_name
        if not isinstance(name, str) or not name:
            return None
        found = await self._state.api.get(runtime_class_path(name))
        if found is None:
            place = "spec" if template is None else "podTemplate.spec"
            raise PodSpecError(f"{place}.runtimeClassName: there is no RuntimeClass {name}")
        return msgspec.convert(found, RuntimeClass)


def requirements_of(
    spec: SandboxSpec,
    runtime_class: RuntimeClass | None = None,
    volumes: tuple[tuple[Term, ...], ...] = (),
    *,
    namespace: str = "",
) -> Requirements:
    """Return a Sandbox's requirements. `volumes` has the node affinity of each claimed volume.

    With a template, the nominal size defaults to the effective request. Raises PodSpecError, which names the field.
    """
    pod_spec = base_pod_spec(spec)
    counted = pod_spec
    if runtime_class is not None and runtime_class.pod_overhead and not pod_spec.get("overhead"):
        # Count the RuntimeClass's overhead. If the Pod sets an overhead itself, Kubernetes requires the same value.
        counted = {**pod_spec, "overhead": runtime_class.pod_overhead}
    try:
        requests = spec_requests(counted)
    except PodSpecError as error:
        raise PodSpecError(f"podTemplate.spec: {error}") from error
    _reject_negative(requests)
    overhead = runtime_class.pod_overhead if runtime_class is not None else {}
    return Requirements(
        nominal=spec_nominal(counted, requests, declared_size(spec, requests)),
        requests=requests,
        divides_cpu=spec.image is not None,
        min_cpu_millicores=cpu_millicores(spec.resources.min_cpu or 0),
        overhead_cpu=cpu_millicores(str(overhead.get("cpu", 0))),
        constraints=constraints_of(
            pod_spec,
            architecture=spec.placement.architecture,
            runtime_class=runtime_class,
            volumes=volumes,
            selector_place="podTemplate.spec" if spec.image is None else "spec.placement",
        ),
        preferred_node=spec.placement.preferred_node,
        priority_class=str(pod_spec.get("priorityClassName") or ""),
        images=spec_images(pod_spec),
        namespace=namespace,
    )


def declared_size(spec: SandboxSpec, requests: Requests) -> Resources:
    """Return a Sandbox's size before its Pod's limits reduce it."""
    cpu = spec.resources.cpu
    memory = spec.resources.memory
    return Resources(
        requests.cpu_millicores if cpu is None else cpu_millicores(cpu),
        requests.memory_bytes if memory is None else whole_bytes(memory),
    )


def _reject_negative(requests: Requests) -> None:
    """Raise PodSpecError for a negative request, which must not be reserved before the server rejects it."""
    amounts = {
        "cpu": requests.cpu_millicores,
        "memory": requests.memory_bytes,
        "ephemeral-storage": requests.ephemeral_storage_bytes,
        **dict(requests.extended),
    }
    for name, amount in amounts.items():
        if amount < 0:
            raise PodSpecError(f"podTemplate.spec: the request for {name} is negative")
