"""Runs all checks in display order: installed objects, running components, pending Sandboxes, pools."""

from datetime import datetime

from sandberth.doctor.coverage import check_coverage, check_orphans
from sandberth.doctor.finding import Finding
from sandberth.doctor.installation import Installation
from sandberth.doctor.network import check_network
from sandberth.doctor.objects import check_definitions, check_policies, check_rights, check_server
from sandberth.doctor.ownerless import check_ownerless_pods
from sandberth.doctor.pools import check_pools
from sandberth.doctor.programs import check_operator, check_reporters
from sandberth.doctor.scheduler import check_scheduler
from sandberth.doctor.settings import check_flags, check_host_features, check_node_settings
from sandberth.doctor.shipped import Shipped
from sandberth.doctor.waiting import check_stranded, check_waiting


def examine(installation: Installation, shipped: Shipped, now: datetime) -> list[Finding]:
    """Run all checks on an installation and return their findings."""
    return [
        *check_server(installation),
        *check_definitions(installation, shipped),
        *check_policies(installation, shipped),
        *check_rights(installation),
        *check_operator(installation, now),
        *check_reporters(installation),
        *check_scheduler(installation, now),
        *check_flags(installation),
        *check_node_settings(installation),
        *check_host_features(installation),
        *check_network(installation),
        *check_coverage(installation, now),
        *check_orphans(installation),
        *check_ownerless_pods(installation),
        *check_waiting(installation, now),
        *check_stranded(installation),
        *check_pools(installation, now),
    ]
