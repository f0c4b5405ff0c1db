"""Starts a local cluster for one benchmark, in which kube-scheduler and Sandberth share the same nodes."""

from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from sandberth.lab.burst.background import background_millicores, simulate_background
from sandberth.lab.cluster import services
from sandberth.lab.cluster.display import Display
from sandberth.lab.cluster.kubectl import run_kubectl
from sandberth.lab.cluster.local import LocalCluster, service_account_kubeconfig


@dataclass(frozen=True, slots=True)
class ClusterPlan:
    """The settings of the local cluster that `sandberth bench --bed` creates."""

    name: str
    nodes: int = 100
    node_cpu: str = "192"
    # The minimum and maximum number of CPU cores that a simulated node uses for work outside its Pods.
    background: tuple[float, float] | None = None
    interval_seconds: float = 20.0
    flags: Mapping[str, str] = field(default_factory=dict)
    seed: int = 0
    keep: bool = False
    # Whether the benchmark sends its requests as a service account, so that flow control applies to them. Otherwise it
    # sends them as an administrator, who is exempt.
    as_tenant: bool = False
    scores: bool = False  # Whether to also start the optional `sandberth` scheduler.


def start_cluster(plan: ClusterPlan, display: Display, cleanup: ExitStack) -> LocalCluster:
    """Start a new cluster for a benchmark, and put its removal on `cleanup`.

    Raises ClusterError, also if a cluster of that name exists. That cluster is not touched.
    """
    cluster = LocalCluster.up(
        plan.name,
        nodes=plan.nodes,
        node_cpu=plan.node_cpu,
        scheduler=True,
        audit=False,
        new=True,
        progress=display,
        cleanup=cleanup,
    )
    with display.step("installing Sandberth, and starting the operator and the reporter"):
        services.install(cluster)
        if plan.background is not None:
            simulate_background(cluster, background_millicores(plan.nodes, *plan.background, plan.seed))
        usage = "requests" if plan.background is None else "metrics"
        services.start_operator(cluster, "--seed", str(plan.seed))
        services.start_reporter(cluster, interval=f"{plan.interval_seconds:g}s", usage=usage)
        services.wait_until_reported(cluster)
        if plan.flags:
            services.set_flags(cluster, plan.flags)
    if plan.scores:
        with display.step("starting the scheduler sandberth"):
            services.start_scheduler(cluster)
    return cluster


def kubeconfig_of(plan: ClusterPlan, cluster: LocalCluster) -> Path:
    """Return the administrator's kubeconfig or, with `as_tenant`, that of an equally privileged service account."""
    if not plan.as_tenant:
        return cluster.kubeconfig
    namespace, account = "default", "bench"
    run_kubectl(cluster, "create", "serviceaccount", account, "--namespace", namespace)
    binding = ("--clusterrole=cluster-admin", f"--serviceaccount={namespace}:{account}")
    run_kubectl(cluster, "create", "clusterrolebinding", account, *binding)
    return service_account_kubeconfig(cluster, namespace, account, cluster.directory / f"{account}.kubeconfig")
