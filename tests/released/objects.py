"""Records the objects that a release stores in a JSON Lines file, and restores them into a cluster.

Each format gets one file, so a release that stores no new field needs none. Older files stay, because an upgrade
may skip versions. Run this at the released commit; it creates and removes a local cluster:

    python -m tests.released.objects tests/released/objects-COMMIT.jsonl
"""

import json
import os
import signal
import socket
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from sandberth import Client
from sandberth.kube import gatewayfeed, names
from sandberth.kube.resources.sandbox import GatewayStatus
from sandberth.lab.cluster import services
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support import gateway
from tests.integration.support.containers import ended, set_pod_status
from tests.integration.support.harness import Objects, operator_program, reporter_program, wait_for
from tests.integration.support.kubelets import kubelets
from tests.integration.support.node_group import a_sized_template, condition
from tests.integration.support.pools import SMALL, Pool, settled_pod
from tests.integration.support.sandboxes import KWOK_PREFIX, Sandboxes, simulate

# The upgrade tests restore objects that an earlier release stored. Their bound Pods are on NODE or BUSY_NODE.
NODE = "node-0"
OTHER_NODE = "node-1"
FAILING_NODE = "node-2"
AWAITED_NODE = "node-3"  # It does not exist, so the Pods that select it stay unbound.
BUSY_NODE = "node-4"
ASKS_FOR_NODES = ("--scheduler-after", "1")
HOME = "released"
OPERATORS_HOME = "sandberth-system"
# POOLS maps each test namespace to the start mode (`spec.start`) of its SandboxPool.
POOLS = {"at-once": "AtOnce", "on-claim": "OnClaim"}
# CLOSED maps each test namespace to the network of its Sandboxes and its pool.
CLOSED = {"isolated": "Isolated", "internet": "Internet"}
HOSTS_HOME = "hosts"
FINDS_GATEWAY = {"SANDBERTH_GATEWAY_ADDRESS": gateway.ADDRESS}  # Unlike the option, this suits old releases too.
ALLOWS_INTERNET = {"sandberth.dev/allow-internet": "true"}
PHASES = ("pending", "starting", "running", "succeeded", "failed", "terminating")
FLAGS = {"sandbox-placement-id-reconciliation": "true", "best-of-k-sample-size": "5", "best-of-k-cpu-ceiling": "90"}
ENVIRONMENT = [{"name": "A", "value": "b"}]
LIFETIME = {"shutdownTime": "2999-01-01T00:00:00Z", "ttlSecondsAfterFinished": 3600}
HELD_PENDING = {f"{KWOK_PREFIX}pending": "true"}
# Every object of these kinds is recorded. Each kind comes after those that it refers to.
WORKLOAD_KINDS = ("RuntimeClass", "NetworkPolicy", "SandboxPool", "Sandbox", "Pod")
SERVER_SET_FIELDS = (
    *("uid", "resourceVersion", "generation", "creationTimestamp", "selfLink"),
    *("deletionTimestamp", "deletionGracePeriodSeconds"),
)


@contextmanager
def cluster_of_two_nodes(prefix="released"):
    """Yield a cluster with Sandberth's manifests installed but none of its programs running."""
    name = f"{prefix}-{os.getpid()}"
    try:
        cluster = LocalCluster.up(name, nodes=2)
        services.install(cluster)
        yield cluster
    finally:
        LocalCluster(name).down()


def a_home(objects, name):
    """Create a namespace, and return the helper for its Sandboxes."""
    labels = ALLOWS_INTERNET if CLOSED.get(name) == "Internet" or name == HOSTS_HOME else {}
    objects.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
    wait_for(lambda: objects.get("ServiceAccount", "default", name), what="the default service account")
    return Sandboxes(objects, name)


def on(node):
    """Return a Sandbox `placement` that allows only the given node."""
    return {"nodeSelector": {"kubernetes.io/hostname": node}}


def fill(sandboxes):
    """Have the running operator bring one Sandbox into each phase. Each is named after its phase."""
    template = a_sized_template({"cpu": "100m", "memory": "64Mi"})
    sandboxes.apply("pending", placement=on("none"))
    sandboxes.apply("starting", placement=on(NODE), annotations=simulate(pending="true"))
    sandboxes.apply(
        "running", placement=on(NODE), metadata={"labels": {"team": "a"}}, env=ENVIRONMENT, lifetime=LIFETIME
    )
    sandboxes.apply("succeeded", template, placement=on(NODE), annotations=simulate(exit="0", exit_after="100ms"))
    sandboxes.apply("failed", placement=on(NODE), annotations=simulate(exit="1", exit_after="100ms"))
    sandboxes.apply("terminating", placement=on(NODE), annotations=simulate(terminate_after="1h"))
    sandboxes.has_phase("Running", "terminating")
    sandboxes.delete_pod("terminating")
    for name in PHASES:
        sandboxes.has_phase(name.capitalize(), name)
    node_is_seen_as(sandboxes.objects, sandboxes=3, inProgress=0)


def add_pools_and_suspension(cluster, objects):
    """Add a suspended Sandbox, one with keep-alive, and for each kind of pool a warm and a claimed Pod."""
    sandboxes = Sandboxes(objects, HOME)
    sandboxes.apply("suspended", placement=on(NODE))
    sandboxes.has_phase("Running", "suspended")
    sandboxes.patch("suspended", spec={"suspended": True})
    wait_for(lambda: sandboxes.pod("suspended") is None and sandboxes.status("suspended")["phase"] == "Pending")
    with Client(kubeconfig=cluster.kubeconfig, namespace=HOME) as client:
        size = {"cpu": "100m", "memory": "64Mi"}
        selector = on(NODE)["nodeSelector"]
        client.create(name="kept-alive", image="busybox", keep_alive=3600, node_selector=selector, **size)
    sandboxes.has_phase("Running", "kept-alive")
    for namespace, start in POOLS.items():
        _add_pool(a_home(objects, namespace), {}, start=start)
    node_is_seen_as(objects, sandboxes=6, inProgress=0)


def add_networks(objects):
    """Add for each closed network a cold Sandbox and a pool, all with `runAs: AlwaysRoot`."""
    for namespace, network in CLOSED.items():
        sandboxes = a_home(objects, namespace)
        fields = {"network": network, "runAs": "AlwaysRoot"}
        sandboxes.apply("cold", placement=on(NODE), annotations={names.REQUIRES_NETWORK_ANNOTATION: "true"}, **fields)
        sandboxes.has_phase("Running", "cold")
        _add_pool(sandboxes, fields, start="OnClaim")
    node_is_seen_as(objects, sandboxes=10, inProgress=0)


def add_memory_limit(objects):
    """Add a Sandbox that may use more memory than it reserves, may gain root, and never pulls its image."""
    sandboxes = Sandboxes(objects, HOME)
    fields = {"imagePullPolicy": "Never", "allowPrivilegeEscalation": True}
    resources = SMALL["resources"] | {"memoryLimit": "1Gi"}
    annotations = {names.REQUIRES_MEMORY_LIMIT_ANNOTATION: "true"}
    placement = on(NODE) | {"tolerations": [{"key": "dedicated", "operator": "Exists"}]}
    sandboxes.apply("limited", placement=placement, annotations=annotations, resources=resources, **fields)
    sandboxes.has_phase("Running", "limited")
    node_is_seen_as(objects, sandboxes=11, inProgress=0)


def add_fractional_cpu(objects):
    """Add a Sandbox whose CPU is a JSON number with a fraction."""
    sandboxes = a_home(objects, "fraction")
    sandboxes.apply(placement=on(NODE), resources=SMALL["resources"] | {"cpu": 0.5})
    sandboxes.has_phase("Running")


def add_runtime_class(objects):
    """Add a cold Sandbox and a pool whose RuntimeClass has an overhead."""
    overhead = {"podFixed": {"cpu": "50m", "memory": "32Mi"}}
    header = {"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "gvisor"}}
    objects.create(header | {"handler": "runsc", "overhead": overhead})
    sandboxes = a_home(objects, "runtime")
    fields = {"runtimeClassName": "gvisor"}
    sandboxes.apply("cold", placement=on(NODE), annotations={names.REQUIRES_RUNTIME_CLASS_ANNOTATION: "true"}, **fields)
    sandboxes.has_phase("Running", "cold")
    _add_pool(sandboxes, fields, start="OnClaim")


def add_min_cpu(objects):
    """Add a cold Sandbox and a pool that reserve their CPU."""
    sandboxes = a_home(objects, "reserving")
    fields = {"resources": SMALL["resources"] | {"minCpu": "100m"}}
    sandboxes.apply("cold", placement=on(NODE), annotations={names.REQUIRES_MIN_CPU_ANNOTATION: "true"}, **fields)
    sandboxes.has_phase("Running", "cold")
    _add_pool(sandboxes, fields, start="OnClaim")


def add_allowed_hosts(objects):
    """Add a pool with the network Hosts, and a cold Sandbox with a list and with every field of `status.gateway`."""
    sandboxes = a_home(objects, HOSTS_HOME)
    guards = dict.fromkeys((names.REQUIRES_NETWORK_ANNOTATION, names.REQUIRES_ALLOWED_HOSTS_ANNOTATION), "true")
    annotations = guards | {names.GATEWAY_REQUEST_ANNOTATION: "first", names.GATEWAY_QUESTION_ANNOTATION: "first"}
    gateway.add_replica_pod(objects)
    uid = sandboxes.apply(
        "cold", placement=on(NODE), annotations=annotations, network="Hosts", allowedHosts=["PyPI.org.", "*.a.test"]
    )
    sandboxes.has_phase("Running", "cold", 60)
    _add_pool(sandboxes, {"network": "Hosts"}, start="OnClaim")
    refusal = "b.test is not in spec.allowedHosts"
    history = gatewayfeed.History([f"n{number}.test" for number in range(gatewayfeed.MAX_USED + 1)], {refusal: 0.0})
    report = gatewayfeed.Report(has_crashed=True, refused=[(uid, refusal)], histories={uid: history})
    with socket.create_connection((gateway.ADDRESS, gatewayfeed.PORT), 20) as feed, feed.makefile("rb") as updates:

        def report_until_stored():
            feed.sendall(gatewayfeed.line_of(report))
            updates.readline()
            stored_fields = sandboxes.status("cold").get("gateway", {}).keys()
            return stored_fields == {field.alias for field in GatewayStatus.model_fields.values()}

        wait_for(report_until_stored, 60, "status.gateway is complete")
        wait_for(lambda: "interruption" in sandboxes.status("claimed").get("gateway", {}))


def add_time_limits_and_results(objects):
    """Add two Sandboxes with a time limit. One runs, and the other was killed for memory."""
    sandboxes = a_home(objects, "results")
    guard = {names.REQUIRES_ACTIVE_DEADLINE_ANNOTATION: "true"}
    fields = {"placement": on(NODE), "activeDeadlineSeconds": 3600}
    sandboxes.apply("timed", annotations=guard, **fields)
    sandboxes.apply("killed", annotations=guard | HELD_PENDING, **fields)
    container = wait_for(lambda: sandboxes.pod("killed"))["spec"]["containers"][0]["name"]
    set_pod_status(sandboxes, "Failed", ended(137, "OOMKilled", container), name="killed")
    sandboxes.has_phase("Running", "timed")
    status = sandboxes.has_phase("Failed", "killed")
    assert (status["exitCode"], status["oomKilled"]) == (137, True)
    return sandboxes


def add_failing_node(cluster, objects):
    """Add two Sandboxes that could not start on FAILING_NODE, which is therefore closed to their namespace."""
    placement = {"nodeSelector": {"zone": "a"}, "preferredNode": FAILING_NODE}
    for node in (FAILING_NODE, NODE):
        objects.patch("Node", node, {"metadata": {"labels": placement["nodeSelector"]}})
    sandboxes = a_home(objects, "moved")
    with kubelets(cluster, objects, "moved", lambda pod: None if pod["spec"]["nodeName"] == NODE else "StartError"):
        for name in ("first", "second"):
            sandboxes.apply(name, placement=placement, annotations=HELD_PENDING)
            sandboxes.has_phase("Running", name)
    wait_for(lambda: is_failing(objects), 40, f"{FAILING_NODE} is failing")


def is_failing(objects):
    return "failingStarts" in _status(objects, FAILING_NODE)["view"]


def add_unbound_pods(objects):
    """Add a Sandbox and a pool whose Pods ask an autoscaler for a node."""
    sandboxes = a_home(objects, "unbound")
    sandboxes.apply(placement=on(AWAITED_NODE))
    Pool(objects, "unbound", SMALL | {"command": ["run"], "placement": on(AWAITED_NODE)}).shows(reason="NoEligibleNode")

    def reasons():
        return [condition(pod["status"], "PodScheduled").get("reason") for pod in objects.list("Pod", "unbound")]

    wait_for(lambda: reasons() == ["Unschedulable"] * 2)


def add_pod_that_was_unbound(objects):
    """Add a Sandbox whose Pod was bound after it had asked for a node, and so still avoids full nodes."""
    sandboxes = a_home(objects, "bound-late")
    labels = {"arrived": "true"}
    sandboxes.apply(placement={"nodeSelector": labels})
    wait_for(sandboxes.pod, what="an unbound Pod")
    objects.patch("Node", NODE, {"metadata": {"labels": labels}})
    sandboxes.has_phase("Running")


def add_evictions(objects):
    """Add a Sandbox that was evicted four times because its node ran short."""
    sandboxes = a_home(objects, "evicted")
    sandboxes.apply(placement=on(NODE))
    for _ in range(4):
        sandboxes.has_phase("Running")
        evicted = evict(sandboxes)
        sandboxes.has_new_pod(evicted, seconds=90)
    sandboxes.has_phase("Running")


def overcommit_busy_node(objects):
    """Add two Sandboxes whose sizes together exceed the CPUs of BUSY_NODE."""
    sandboxes = a_home(objects, "busy")
    resources = SMALL["resources"] | {"cpu": 100, "memoryLimit": "1Gi"}
    for name in ("first", "second"):
        sandboxes.apply(name, placement=on(BUSY_NODE), resources=resources)
        sandboxes.has_phase("Running", name)


def report_usage(objects, node, *, millicores, memory_bytes, **fields):
    """Write the node's next report with this usage for each Sandbox, as a reporter does only on a real kubelet."""
    report = _status(objects, node)["report"]
    attempts = [line.split()[0] for line in report["sandboxes"]]
    changes = {
        "sequence": report["sequence"] + 1,
        "used": {"cpu": f"{millicores * len(attempts)}m", "memory": str(memory_bytes * len(attempts))},
        "sandboxCpu": dict.fromkeys(attempts, millicores),
        "sandboxMemory": dict.fromkeys(attempts, memory_bytes),
    }
    objects.patch("NodeCapacity", node, {"status": {"report": changes | fields}}, status=True)


def saturate_busy_node(objects):
    """Let its Sandboxes use nearly all CPUs, and hold four times the memory that they reserve."""
    fields = {
        "podCpu": {"uid-of-an-ended-pod": 1},
        "podMemory": {"uid-of-an-ended-pod": 2**20},
        "systemCpu": 50,
        "capacity": {"cpu": "200"},  # The operator corrects this in its view.
    }
    sandboxes = Sandboxes(objects, "busy")

    def report_until_held():
        report_usage(objects, BUSY_NODE, millicores=95_000, memory_bytes=2**28, **fields)
        return all("heldMemory" in sandboxes.status(name) for name in ("first", "second"))

    wait_for(report_until_held, what="the statuses have the held memory")
    wait_for(lambda: condition(_status(objects, BUSY_NODE), "CpuSaturated"), 40, f"{BUSY_NODE} is saturated")


def evict(sandboxes):
    """Write the status of a Pod that its kubelet has evicted, and return the Pod's UID."""
    status = {"phase": "Failed", "reason": "Evicted", "message": "The node was low on resource: memory."}
    pod = sandboxes.objects.patch("Pod", "box", {"status": status}, sandboxes.namespace, status=True)
    return pod["metadata"]["uid"]


def _add_pool(sandboxes, fields, *, start):
    objects = sandboxes.objects
    namespace = sandboxes.namespace
    spec = SMALL | {"command": ["run"], "placement": on(NODE)} | fields
    pool = Pool(objects, namespace, spec, ready=1, start=start).full()
    sandboxes.apply("claimed", spec)
    settled_pod(sandboxes, "claimed")
    pool.shows(reason="Full", ready=1, used=1, hits=1)
    wait_for(lambda: names.RESYNC_ANNOTATION not in str(objects.list("Pod", namespace)))


def node_is_seen_as(objects, node=NODE, **view):
    """Wait until the NodeCapacity's `status.view` has these values."""
    wait_for(lambda: view.items() <= _status(objects, node).get("view", {}).items(), 40, f"{node} is seen as {view}")


def record(file):
    """Run this version's operator on a local cluster, and save the objects that it stores in `file`."""
    with cluster_of_two_nodes() as cluster, TemporaryDirectory() as scratch:
        cluster.add_node(FAILING_NODE)
        cluster.add_node(BUSY_NODE)
        objects = Objects(cluster, Path(scratch) / "cache.json")
        operator = operator_program(cluster, Path(scratch), *ASKS_FOR_NODES, lease_duration="3s")
        operator.environment = FINDS_GATEWAY
        reporter = reporter_program(cluster, Path(scratch), "--usage", "requests")
        try:
            operator.restart()
            reporter.start()
            wait_for(lambda: _status(objects).get("report"), what="a report")
            overcommit_busy_node(objects)  # The CPU ceiling in FLAGS would prevent this.
            objects.patch("ConfigMap", "sandberth-flags", {"data": FLAGS}, OPERATORS_HOME)
            fill(a_home(objects, HOME))
            add_pools_and_suspension(cluster, objects)
            add_networks(objects)
            add_memory_limit(objects)
            add_runtime_class(objects)
            add_failing_node(cluster, objects)
            add_unbound_pods(objects)
            add_pod_that_was_unbound(objects)
            add_evictions(objects)
            add_fractional_cpu(objects)
            add_min_cpu(objects)
            add_allowed_hosts(objects)
            add_time_limits_and_results(objects)
            reporter.process.send_signal(signal.SIGUSR1)
            node_is_seen_as(objects, sandboxes=23, unconfirmed=0)
            node_is_seen_as(objects, BUSY_NODE, sandboxes=2, unconfirmed=0)
            reporter.kill()
            saturate_busy_node(objects)
        finally:
            reporter.kill()
            operator.kill()
        objects.delete("Pod", names.GATEWAY, OPERATORS_HOME)
        save(file, objects)


def save(file, objects):
    """Write the cluster's objects into a new file, one to a line."""
    bodies = [body for kind in WORKLOAD_KINDS for body in objects.list(kind)]
    bodies += [objects.get("NodeCapacity", node) for node in (NODE, FAILING_NODE, BUSY_NODE)]
    bodies.append(objects.get("Lease", "sandberth-operator", OPERATORS_HOME))
    bodies.append(objects.get("ConfigMap", "sandberth-flags", OPERATORS_HOME))
    with file.open("x") as output:
        for body in bodies:
            del body["metadata"]["managedFields"]
            body["metadata"].get("annotations", {}).pop("kubectl.kubernetes.io/last-applied-configuration", None)
            print(json.dumps(body), file=output)


def _status(objects, node=NODE):
    return (objects.get("NodeCapacity", node) or {}).get("status", {})


def stored(file, kind):
    """Return the recorded objects of one kind. An early release may not know the kind."""
    bodies = map(json.loads, file.read_text().splitlines())
    return [body for body in bodies if body["kind"] == kind]


def restore(file, cluster, objects):
    """Create the objects recorded in a file, replacing their UIDs. Return the helper for the Sandboxes in HOME."""
    kinds = (*WORKLOAD_KINDS, "NodeCapacity", "Lease")
    bodies = [body for kind in kinds for body in stored(file, kind)]
    for namespace in {body["metadata"].get("namespace") for body in bodies} - {None, OPERATORS_HOME}:
        if objects.get("Namespace", namespace) is None:
            a_home(objects, namespace)
    uids = {}
    for capacity in stored(file, "NodeCapacity"):
        (node,) = capacity["metadata"]["ownerReferences"]
        if objects.get("Node", node["name"]) is None:
            cluster.add_node(node["name"])
        uids[node["uid"]] = objects.get("Node", node["name"])["metadata"]["uid"]
    for body in bodies:
        uids[body["metadata"]["uid"]] = _create(_with_uids(body, uids), objects)
    # Restore statuses and annotations last, because they contain Pod UIDs, which are known only after creation.
    for body in bodies:
        _complete(_with_uids(body, uids), objects)
    for body in stored(file, "ConfigMap"):
        objects.patch("ConfigMap", body["metadata"]["name"], {"data": body["data"]}, OPERATORS_HOME)
    return Sandboxes(objects, HOME)


def clear(objects):
    """Remove what `restore` and operators have stored, except namespaces and Events. No operator may be running."""
    for kind in (*WORKLOAD_KINDS, "NodeCapacity"):
        for body in objects.list(kind):
            metadata = body["metadata"]
            objects.delete(kind, metadata["name"], metadata.get("namespace"), gracePeriodSeconds=0)
    for node in (FAILING_NODE, AWAITED_NODE, BUSY_NODE):
        objects.delete("Node", node)
    objects.delete("Lease", "sandberth-operator", OPERATORS_HOME)
    objects.patch("ConfigMap", "sandberth-flags", {"data": None}, OPERATORS_HOME)
    wait_for(lambda: not any(map(objects.list, WORKLOAD_KINDS)), what="the stored objects are gone")


def _with_uids(body, uids):
    text = json.dumps(body)
    for old, new in uids.items():
        text = text.replace(old, new)
    return json.loads(text)


def _create(body, objects):
    """Create an object and return its UID. A Pod is held pending, or kwok would write a status of its own."""
    own = {key: value for key, value in body["metadata"].items() if key not in SERVER_SET_FIELDS}
    if body["kind"] == "Pod":
        own["annotations"] = own.get("annotations", {}) | HELD_PENDING
    if body["kind"] == "Sandbox":
        return _create_sandbox(body | {"metadata": own}, body["metadata"]["generation"], objects)
    return objects.create(body | {"metadata": own})["metadata"]["uid"]


def _create_sandbox(body, generation, objects):
    """Create a Sandbox and edit it until it has its recorded generation, which its status refers to."""
    spec = body["spec"]
    name = body["metadata"]["name"]
    namespace = body["metadata"]["namespace"]
    if spec.get("lifetime", {}).get("shutdownPolicy") == "Delete":
        # The Sandbox comes from a file saved for an earlier release, so its shutdown time is in the past.
        # Postpone the shutdown, or the operator would delete the Sandbox at once.
        spec = spec | {"lifetime": spec["lifetime"] | {"shutdownTime": LIFETIME["shutdownTime"]}}
    earlier_specs = [spec | {"args": [str(number)]} for number in range(1, generation)]
    specs = [*earlier_specs, spec]
    first, *edits = specs
    uid = objects.create(body | {"spec": first})["metadata"]["uid"]
    for edit in edits:
        objects.patch("Sandbox", name, [{"op": "replace", "path": "/spec", "value": edit}], namespace)
    return uid


def _complete(body, objects):
    """Give a created object its recorded status, annotations and deletion."""
    kind = body["kind"]
    metadata = body["metadata"]
    name = metadata["name"]
    namespace = metadata.get("namespace")
    if "status" in body:
        objects.patch(kind, name, {"status": body["status"]}, namespace, status=True)
    if kind == "Pod":
        annotations = dict.fromkeys(HELD_PENDING) | metadata.get("annotations", {})
        objects.patch(kind, name, {"metadata": {"annotations": annotations}}, namespace)
    if "deletionTimestamp" in metadata:
        objects.delete(kind, name, namespace)


if __name__ == "__main__":
    record(Path(sys.argv[1]))
