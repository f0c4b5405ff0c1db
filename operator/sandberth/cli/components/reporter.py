"""`sandberth reporter`: the process that writes each node's load to its NodeCapacity."""

from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from sandberth.cli.common.checking import checked_by
from sandberth.cli.common.durations import duration_seconds
from sandberth.cli.components.operator import KubeconfigOption, MetricsHost, MetricsPort
from sandberth.core.resources import Resources
from sandberth.reporter.settings import KubeletSettings, ReporterSettings, ReportPhase, UsageSource
lazy from sandberth.reporter import api_process, kubelet_process


class ReportSource(StrEnum):
    API = "api"
    KUBELET = "kubelet"


_KUBELET = "With --source kubelet"


def run_reporter(
    *,
    source: Annotated[
        ReportSource,
        typer.Option(
            envvar="SANDBERTH_SOURCE",
            help="api: one process for all nodes; kubelet: one process on each node, from its own kubelet.",
        ),
    ] = ReportSource.API,
    interval: Annotated[
        str,
        typer.Option(
            envvar="SANDBERTH_INTERVAL",
            callback=checked_by(duration_seconds),
            help="Time between two reports: 20s, 500ms, 1m.",
        ),
    ] = "20s",
    usage: Annotated[
        UsageSource,
        typer.Option(
            envvar="SANDBERTH_USAGE",
            help="metrics: measured, by metrics.k8s.io or the kubelet; requests: what is requested; none: left out.",
        ),
    ] = UsageSource.METRICS,
    phase: Annotated[
        ReportPhase,
        typer.Option(
            envvar="SANDBERTH_PHASE",
            help="With --source api: sync, all nodes at once; staggered, spread over the interval.",
        ),
    ] = ReportPhase.SYNC,
    kubeconfig: KubeconfigOption = None,
    metrics_port: MetricsPort = 8080,
    metrics_host: MetricsHost = "::",
    node_name: Annotated[
        str, typer.Option(envvar="SANDBERTH_NODE_NAME", help="The node to report.", rich_help_panel=_KUBELET)
    ] = "",
    kubelet_address: Annotated[
        str,
        typer.Option(
            envvar="SANDBERTH_KUBELET_ADDRESS",
            help="Address of the kubelet; default: the node's name.",
            rich_help_panel=_KUBELET,
        ),
    ] = "",
    kubelet_port: Annotated[
        int,
        typer.Option(
            envvar="SANDBERTH_KUBELET_PORT", min=1, max=65535, help="The kubelet's port.", rich_help_panel=_KUBELET
        ),
    ] = 10_250,
    kubelet_ca: Annotated[
        Path | None,
        typer.Option(
            envvar="SANDBERTH_KUBELET_CA",
            help="CA file to verify the kubelet's certificate; default: the cluster's CA.",
            rich_help_panel=_KUBELET,
        ),
    ] = None,
    kubelet_server_name: Annotated[
        str,
        typer.Option(
            envvar="SANDBERTH_KUBELET_SERVER_NAME",
            help="The name that the certificate is for; default: the address.",
            rich_help_panel=_KUBELET,
        ),
    ] = "",
    kubelet_insecure_tls: Annotated[
        bool,
        typer.Option(
            "--kubelet-insecure-tls",
            envvar="SANDBERTH_KUBELET_INSECURE_TLS",
            help="Do not verify the kubelet's certificate.",
            rich_help_panel=_KUBELET,
        ),
    ] = False,
    allocatable_millicores: Annotated[
        int,
        typer.Option(
            envvar="SANDBERTH_ALLOCATABLE_MILLICORES",
            min=0,
            help="CPU of the node, for display only; 0: omitted.",
            rich_help_panel=_KUBELET,
        ),
    ] = 0,
    allocatable_bytes: Annotated[
        int,
        typer.Option(
            envvar="SANDBERTH_ALLOCATABLE_BYTES",
            min=0,
            help="Memory of the node, for display only; 0: omitted.",
            rich_help_panel=_KUBELET,
        ),
    ] = 0,
    pod_uid: Annotated[
        str,
        typer.Option(
            envvar="SANDBERTH_POD_UID",
            help="UID of this Pod. A Pod list without it is ignored, because the kubelet has just started.",
            rich_help_panel=_KUBELET,
        ),
    ] = "",
) -> None:
    """Report each node's load to its NodeCapacity.

    SIGUSR1 triggers a report at once.

    Example: sandberth reporter --source api --interval 20s --usage requests
    """
    seconds = duration_seconds(interval)
    if source is ReportSource.KUBELET:
        if not node_name:
            raise typer.BadParameter("--source kubelet needs --node-name")
        if kubelet_insecure_tls and kubelet_ca is not None:
            raise typer.BadParameter("--kubelet-insecure-tls and --kubelet-ca exclude each other")
        kubelet_process.become_process(
            KubeletSettings(
                node_name=node_name,
                address=kubelet_address or node_name,
                port=kubelet_port,
                authority=str(kubelet_ca or ""),
                server_name=kubelet_server_name,
                insecure_tls=kubelet_insecure_tls,
                pod_uid=pod_uid,
                allocatable=Resources(allocatable_millicores, allocatable_bytes),
                interval_seconds=seconds,
                usage=usage,
                kubeconfig=str(kubeconfig or ""),
                metrics_host=metrics_host,
                metrics_port=metrics_port,
            )
        )
    settings = ReporterSettings(interval_seconds=seconds, usage=usage, phase=phase)
    api_process.run_process(settings, kubeconfig=kubeconfig, host=metrics_host, port=metrics_port)
