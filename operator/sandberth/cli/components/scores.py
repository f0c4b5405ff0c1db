"""`sandberth scores`: the process that kube-scheduler asks for the least loaded node."""

from typing import Annotated

import typer

from sandberth.cli.components.operator import (
    DashboardHost,
    DashboardPort,
    KubeconfigOption,
    LogFormat,
    LogFormatOption,
    MetricsHost,
    MetricsPort,
    NamespaceOption,
)
from sandberth.kube import names
lazy from sandberth.control.extender.process import run_scores
lazy from sandberth.control.settings import ScoreSettings, Settings


def serve_scores(
    *,
    kubeconfig: KubeconfigOption = None,
    namespace: NamespaceOption = names.NAMESPACE,
    port: Annotated[
        int, typer.Option(envvar="SANDBERTH_SCORES_PORT", min=0, max=65535, help="Port for kube-scheduler; 0: any.")
    ] = 8888,
    host: Annotated[
        str, typer.Option(envvar="SANDBERTH_SCORES_HOST", help="Address for kube-scheduler. It has no login.")
    ] = "127.0.0.1",
    scheduler_name: Annotated[
        str,
        typer.Option(
            envvar="SANDBERTH_SCHEDULER_NAME",
            help="Profiles whose Pods are scored, separated by commas. Other Pods get equal scores.",
        ),
    ] = names.SCHEDULER_NAME,
    usage_weight: Annotated[
        int,
        typer.Option(
            envvar="SANDBERTH_USAGE_WEIGHT",
            min=0,
            max=10_000,
            help="Weight of a node's CPU usage in percent (alpha). At 100 a used core counts like a requested one.",
        ),
    ] = 100,
    ceilings: Annotated[
        bool,
        typer.Option(
            "--ceilings",
            envvar="SANDBERTH_CEILINGS",
            help="Let Pods wait at the memory and CPU ceilings. kube-scheduler must call the verb filter.",
        ),
    ] = False,
    metrics_port: MetricsPort = 8080,
    metrics_host: MetricsHost = "::",
    dashboard_port: DashboardPort = 0,
    dashboard_host: DashboardHost = "127.0.0.1",
    log_format: LogFormatOption = LogFormat.TEXT,
) -> None:
    """Run the kube-scheduler extender that scores nodes by load.

    It writes to the cluster only with --ceilings: it then annotates a waiting Pod, so that kube-scheduler retries it.

    Example: sandberth scores --port 8888 --scheduler-name sandberth
    """
    profiles = frozenset(scheduler_name.replace(",", " ").split())
    if not profiles:
        raise typer.BadParameter("name at least one profile, such as sandberth", param_hint="'--scheduler-name'")
    settings = Settings(
        kubeconfig=kubeconfig,
        namespace=namespace,
        metrics_host=metrics_host,
        metrics_port=metrics_port,
        dashboard_host=dashboard_host,
        dashboard_port=dashboard_port,
    )
    scoring = ScoreSettings(host, port, profiles, usage_weight, ceilings)
    run_scores(settings, scoring, json_logs=log_format is LogFormat.JSON)
