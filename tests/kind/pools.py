"""Creates a SandboxPool and waits for its Pod."""

from sandberth.kube import names
from tests.long.gvisor.node import RUNTIME, UNDER_GVISOR

# gVisor itself takes 20 MiB, and a resumable command with a megabyte of arguments takes 30 more there.
SIZE = {"cpu": "100m", "memory": "96Mi" if UNDER_GVISOR else "48Mi"}


def ready_pod(cluster, namespace, start, *, any_variables=False, **template):
    """Create a SandboxPool of size one, and return its Pod once a Sandbox can claim it.

    A Sandbox that must start warm should ask for the Pod's node. Parallel tests can make that node so busy that a
    cold start would otherwise win.
    """
    if "podTemplate" not in template:
        template |= RUNTIME
    spec = {"ready": 1, "start": start, "freeKeys": ["job"], "template": {"spec": {"resources": SIZE, **template}}}
    pool = {"apiVersion": names.API_VERSION, "kind": names.SANDBOXPOOL_KIND, "metadata": {"name": "pool"}, "spec": spec}
    if any_variables:
        pool["metadata"]["annotations"] = {names.VARIABLES_ALLOWED_ANNOTATION: "true"}
    cluster.apply(pool, namespace)
    path = f"/apis/{names.API_VERSION}/namespaces/{namespace}/{names.SANDBOXPOOLS}/pool"
    cluster.wait(
        lambda: cluster.read(path).get("status", {}).get("ready"), "the pool has a ready Pod", namespace=namespace
    )
    return cluster.list("Pod", namespace)[0]
