"""Tests the secure defaults and metadata of a Sandbox's Pod, and the status when the API server rejects the Pod."""

import json
import time
from typing import Any
from unittest.mock import ANY

import pytest

from sandberth.kube import names
from tests.integration.conftest import Kubectl
from tests.integration.support.applying import CONTAINERS, a_sandbox, a_template_spec, an_image_spec
from tests.integration.support.harness import AuditLog, Objects, wait_for
from tests.integration.support.node_group import NodeGroup, pod_creates
from tests.support.privileges import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.smoke]


def test_sandbox_without_a_pod_template_gets_a_pod_with_secure_defaults_and_its_command_env_and_ports(
    node_group: NodeGroup,
) -> None:
    node_group.add_node()
    field = {"fieldRef": {"fieldPath": "spec.nodeName"}}

    node_group.apply(
        "box",
        an_image_spec(
            command=["sleep"],
            args=["60"],
            env=[
                {"name": "A", "value": "1"},
                {"name": "NODE", "valueFrom": field},
            ],
            ports=[{"containerPort": 8080, "name": "http"}],
            imagePullSecrets=[{"name": "pull"}],
        ),
    )
    node_group.running("box")

    spec = node_group.pod("box")["spec"]
    assert spec["automountServiceAccountToken"] is False
    assert spec["securityContext"] == {"seccompProfile": {"type": "RuntimeDefault"}}
    assert spec["restartPolicy"] == "Never"
    assert spec["imagePullSecrets"] == [{"name": "pull"}]
    assert not spec.get("volumes")
    (container,) = spec["containers"]
    assert container["securityContext"] == ROOT
    assert (container["command"], container["args"]) == (["sleep"], ["60"])
    assert container["env"][0] == {"name": "A", "value": "1"}
    assert container["env"][1]["valueFrom"]["fieldRef"]["fieldPath"] == "spec.nodeName"
    assert container["ports"] == [{"containerPort": 8080, "name": "http", "protocol": "TCP"}]


def test_secure_defaults_fill_in_only_the_fields_that_a_pod_template_omits(node_group: NodeGroup) -> None:
    node_group.add_node()
    own = {"allowPrivilegeEscalation": True, "runAsUser": 0, "capabilities": {"add": ["NET_ADMIN"]}}
    containers = [{"name": "own", "image": "busybox", "securityContext": own}, {"name": "bare", "image": "busybox"}]

    node_group.apply(
        "box",
        a_template_spec(
            containers=containers,
            initContainers=[{"name": "init", "image": "busybox"}],
            automountServiceAccountToken=True,
            restartPolicy="Always",
            securityContext={"seccompProfile": {"type": "Unconfined"}, "fsGroup": 5},
        ),
    )
    node_group.running("box")

    spec = node_group.pod("box")["spec"]
    assert spec["automountServiceAccountToken"] is True
    assert spec["restartPolicy"] == "Always"
    low_ports = [names.LOW_PORTS_SYSCTL]  # It comes with privilege escalation.
    assert spec["securityContext"] == {"seccompProfile": {"type": "Unconfined"}, "fsGroup": 5, "sysctls": low_ports}
    restricted = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    assert spec["containers"][0]["securityContext"] == {
        **own,
        "capabilities": {"add": ["NET_ADMIN"], "drop": ["ALL"]},
    }
    assert spec["containers"][1]["securityContext"] == restricted
    assert spec["initContainers"][0]["securityContext"] == restricted


def test_restricted_namespace_runs_sandboxes_as_non_root_and_refuses_a_pod_template_that_allows_root(
    node_group: NodeGroup, objects: Objects
) -> None:
    objects.patch(
        "Namespace",
        node_group.namespace,
        {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}},
    )
    node_group.add_node()

    node_group.apply("image")
    node_group.apply("template", a_template_spec(securityContext={"runAsNonRoot": True}))
    node_group.apply("root", a_template_spec())
    message = node_group.refused("root", "RefusedByPolicy")

    assert "runs as non-root" in node_group.running("image")["conditions"][0]["message"]
    node_group.running("template")
    assert 'violates PodSecurity "restricted:latest": runAsNonRoot != true' in message
    assert "seccomp" not in message
    assert "capabilities" not in message


def test_sandbox_labels_and_annotations_are_copied_to_the_pod_except_those_of_kubectl(
    node_group: NodeGroup, kubectl: Kubectl, namespace: str
) -> None:
    node = node_group.add_node()
    spec = a_template_spec() | {"placement": {"nodeSelector": node_group.selector}}
    spec["podTemplate"]["metadata"] = {"labels": {"tier": "pod"}, "annotations": {"note": "pod"}}
    labels = {"app": "demo", "tier": "sandbox"}
    annotations = {"note": "sandbox", "owner": "me"}

    kubectl("apply", "-f", "-", input=a_sandbox(namespace, spec, labels=labels, annotations=annotations))
    node_group.running("box")

    metadata = node_group.pod("box")["metadata"]
    sandbox = json.loads(kubectl("get", "sandbox", "box", "-n", namespace, "-o", "json").stdout)["metadata"]
    assert "kubectl.kubernetes.io/last-applied-configuration" in sandbox["annotations"]
    assert metadata["labels"] == {"app": "demo", "tier": "pod", names.ATTEMPT_LABEL: f"{sandbox['uid']}.1"}
    assert metadata["annotations"] == {
        "note": "pod",
        "owner": "me",
        "karpenter.sh/do-not-disrupt": "true",
        "cluster-autoscaler.kubernetes.io/safe-to-evict": "false",
        names.GENERATION_ANNOTATION: str(sandbox["generation"]),
        names.SPEC_ANNOTATION: ANY,
        names.INIT_CONTAINERS_ANNOTATION: "",
        names.NODE_UID_ANNOTATION: node_group.node(node)["metadata"]["uid"],
    }
    (owner,) = metadata["ownerReferences"]
    assert (owner["kind"], owner["name"], owner["uid"]) == ("Sandbox", "box", sandbox["uid"])
    assert owner["controller"] is True


def test_sandbox_with_a_template_typo_shows_the_api_error_and_reserves_nothing_until_corrected(
    node_group: NodeGroup, audit: AuditLog
) -> None:
    node = node_group.add_node(pods=1)
    container = {"name": "main", "image": "busybox"}
    position = audit.position()

    node_group.apply("box", a_template_spec(containers=[{**container, "comand": ["sleep"]}]))
    message = node_group.refused("box", "InvalidPod")
    node_group.apply("other")
    # The node allows one Pod, so the Sandbox "other" runs only if the Sandbox "box" released its reserved capacity.
    node_group.running("other")
    node_group.delete("other")
    wait_for(lambda: not node_group.nodes_of(), what="the place is free again")
    node_group.patch_spec("box", podTemplate={"spec": {"containers": [{**container, "command": ["sleep"]}]}})

    assert 'unknown field "spec.containers[0].comand"' in message
    assert node_group.running("box")["nodeName"] == node
    assert node_group.status("box")["observedGeneration"] == 2
    wait_for(lambda: pod_creates(audit, node_group.namespace, position).count(201) == 2, what="both creates are logged")
    assert set(pod_creates(audit, node_group.namespace, position)) == {400, 201}


def test_pod_create_rejected_as_invalid_is_retried_with_backoff(node_group: NodeGroup, audit: AuditLog) -> None:
    node_group.add_node()
    position = audit.position()
    began = time.monotonic()

    node_group.apply("box", a_template_spec(containers=[{"name": "Main", "image": "busybox"}]))
    wait_for(lambda: len(pod_creates(audit, node_group.namespace, position)) >= 3, what="it is sent a third time")

    # The third Pod create follows backoffs of 1 s and 2 s, minus up to 20 % jitter. A busy machine only adds time.
    assert time.monotonic() - began > 0.8 + 1.6
    writes = [
        w for w in audit.writes(position) if (w.resource, w.namespace) == ("sandboxes/status", node_group.namespace)
    ]
    assert 1 <= len(writes) <= 2, "the refusal, and before it that the first create takes long, where it does"
    assert "spec.containers[0].name" in node_group.refused("box", "InvalidPod")


def test_sandboxes_with_unknown_template_fields_do_not_block_valid_ones(node_group: NodeGroup) -> None:
    node_group.add_node()
    good = [f"good-{number}" for number in range(5)]

    for number, name in enumerate(good):
        node_group.apply(f"bad-{number}", a_template_spec(containers=[{"name": "main", "imagee": "busybox"}]))
        node_group.apply(name)

    node_group.running(*good)
    for number in range(5):
        assert 'unknown field "spec.containers[0].imagee"' in node_group.refused(f"bad-{number}", "InvalidPod")


def test_sandbox_reports_an_exhausted_quota_in_its_status_and_runs_when_quota_is_freed(
    node_group: NodeGroup, objects: Objects
) -> None:
    node = node_group.add_node()
    objects.create(
        {
            "apiVersion": "v1",
            "kind": "ResourceQuota",
            "metadata": {"name": "one", "namespace": node_group.namespace},
            "spec": {"hard": {"pods": "1"}},
        }
    )
    wait_for(
        lambda: ((objects.get("ResourceQuota", "one", node_group.namespace) or {}).get("status") or {}).get("hard"),
        what="the quota is counted",
    )
    node_group.apply("first")
    node_group.running("first")

    node_group.apply("second")
    message = node_group.refused("second", "QuotaExceeded")
    node_group.delete("first")

    assert "exceeded quota: one, requested: pods=1, used: pods=1, limited: pods=1" in message
    assert node_group.running("second", seconds=40)["nodeName"] == node


def _container(**fields: Any) -> dict[str, Any]:
    return {"containers": [{**CONTAINERS[0], **fields}]}


# MALFORMED maps a Sandbox name to a pair: malformed Pod template fields, and the text expected in the status.
MALFORMED: dict[str, tuple[dict[str, Any], str]] = {
    "selector": ({"nodeSelector": ["disk"]}, "nodeSelector"),
    "affinity": ({"affinity": "near"}, "affinity"),
    "terms": (
        {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {}}}},
        "nodeSelectorTerms",
    ),
    "toleration": ({"tolerations": [{"key": 5}]}, "tolerations[0].key"),
    "context": ({"securityContext": "none"}, "securityContext"),
    "container-context": (_container(securityContext=5), "containers.securityContext"),
    "capabilities": (_container(securityContext={"capabilities": {"add": 5}}), "capabilities.add"),
    "resources": (_container(resources={"requests": {"cpu": "lots"}}), "'lots' is not a quantity"),
    "negative": (_container(resources={"requests": {"cpu": "-1"}}), "request for cpu is negative"),
    "ports": (_container(ports=80), "containers[0].ports"),
    "overhead": ({"overhead": "much"}, "overhead"),
    "runtime": ({"runtimeClassName": 5}, "runtimeClassName"),
    "spread": ({"topologySpreadConstraints": 5}, "topologySpreadConstraints"),
    "os": ({"os": "windows"}, "$.os"),
    "policy": ({"restartPolicy": "Sometimes"}, "restartPolicy"),
}


def test_malformed_pod_template_is_reported_as_invalid_pod_with_the_faulty_field(node_group: NodeGroup) -> None:
    node_group.add_node()

    for name, (fields, _) in MALFORMED.items():
        node_group.apply(name, a_template_spec(**fields))

    for name, (_, fault) in MALFORMED.items():
        assert fault in node_group.refused(name, "InvalidPod")
