"""Tests what kwok and the built-in kubelets must both do. The option --kubelets chooses between them."""

import pytest

from sandberth.lab.cluster.nodes import is_ready
from tests.integration.support.applying import a_template_spec
from tests.integration.support.harness import wait_for

pytestmark = [pytest.mark.integration, pytest.mark.main_path]


def test_node_renews_its_lease_although_nothing_changes(objects):
    def renewed_at():
        return objects.get("Lease", "node-0", "kube-node-lease")["spec"]["renewTime"]

    first = renewed_at()

    wait_for(lambda: renewed_at() > first, 40, "the Lease is renewed")


def test_node_becomes_ready_again_after_the_control_plane_has_given_it_up(node_group, objects):
    node = node_group.add_node()

    objects.patch("Node", node, {"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}, status=True)

    wait_for(lambda: is_ready(node_group.node(node)), what="the node is Ready")


def test_pods_get_different_addresses_and_only_their_init_containers_end(node_group):
    node_group.add_node()
    early = [{"name": "init", "image": "busybox"}, {"name": "sidecar", "image": "busybox", "restartPolicy": "Always"}]

    for name in ("one", "two"):
        node_group.apply(name, a_template_spec(initContainers=early))
    node_group.running("one", "two")

    one, two = (node_group.pod(name)["status"] for name in ("one", "two"))
    states = {each["name"]: list(each["state"]) for each in one["initContainerStatuses"] + one["containerStatuses"]}
    assert states == {"init": ["terminated"], "sidecar": ["running"], "main": ["running"]}
    assert one["podIP"] != two["podIP"]
