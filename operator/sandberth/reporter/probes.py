"""A reporter's metrics, formatted without prometheus_client to save memory."""


def exposition(*, written: int, failed: int, pods: int) -> str:
    lines = (
        "# HELP sandberth_reporter_reports_total Reports, by outcome.",
        "# TYPE sandberth_reporter_reports_total counter",
        f'sandberth_reporter_reports_total{{outcome="written"}} {written}',
        f'sandberth_reporter_reports_total{{outcome="failed"}} {failed}',
        "# HELP sandberth_reporter_pods Pods known.",
        "# TYPE sandberth_reporter_pods gauge",
        f"sandberth_reporter_pods {pods}",
    )
    return "\n".join(lines) + "\n"
