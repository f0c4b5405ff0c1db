"""Runs all checks in display order: installed objects, running components, pending Sandboxes, pools."""

from collections.abc import Sequence
from datetime import datetime

from sandberth.cli.doctor.checks.coverage import check_coverage, check_zombies
from sandberth.cli.doctor.checks.descheduler import check_descheduler
from sandberth.cli.doctor.checks.finding import Finding
from sandberth.cli.doctor.checks.finished import check_finished
from sandberth.cli.doctor.checks.gateway import check_gateway
from sandberth.cli.doctor.checks.installation import Installation
from sandberth.cli.doctor.checks.kind import check_kind
from sandberth.cli.doctor.checks.network import check_network
from sandberth.cli.doctor.checks.objects import (
    check_definitions,
    check_name_clashes,
    check_policies,
    check_rights,
    check_server,
)
from sandberth.cli.doctor.checks.oldpods import check_old_pods
from sandberth.cli.doctor.checks.ownerless import check_ownerless_pods
from sandberth.cli.doctor.checks.pools import check_pools
from sandberth.cli.doctor.checks.programs import check_clock, check_operator, check_reporters
from sandberth.cli.doctor.checks.saturation import check_saturation
from sandberth.cli.doctor.checks.scheduler import check_scheduler
from sandberth.cli.doctor.checks.settings import check_flags, check_host_features, check_node_settings
from sandberth.cli.doctor.checks.shipped import Shipped
from sandberth.cli.doctor.checks.waiting import check_stranded, check_waiting
from sandberth.core.nodes.constraints import PodToleration


def examine(
    installation: Installation, shipped: Shipped, now: datetime, tolerations: Sequence[PodToleration] = ()
) -> list[Finding]:
    return [
        *check_server(installation),
        *check_definitions(installation, shipped),
        *check_name_clashes(installation),
        *check_policies(installation, shipped),
        *check_rights(installation),
        *check_operator(installation, now),
        *check_clock(installation),
        *check_reporters(installation),
        *check_scheduler(installation, now),
        *check_flags(installation),
        *check_node_settings(installation),
        *check_host_features(installation),
        *check_network(installation),
        *check_gateway(installation),
        *check_coverage(installation, now, tolerations),
        *check_kind(installation),
        *check_saturation(installation, now),
        *check_zombies(installation, now),
        *check_old_pods(installation, now),
        *check_ownerless_pods(installation),
        *check_descheduler(installation),
        *check_waiting(installation, now),
        *check_stranded(installation),
        *check_finished(installation),
        *check_pools(installation, now),
    ]
