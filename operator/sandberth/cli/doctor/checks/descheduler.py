"""Finds the running Pods that a descheduler would evict for the anti-affinity that the operator has given them."""

from collections.abc import Iterator

from sandberth.cli.doctor.checks.finding import Finding, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Unread
from sandberth.core.wording import counted
from sandberth.kube import names
from sandberth.kube.resources.pods import PodFacts


def check_descheduler(installation: Installation) -> Iterator[Finding]:
    pods = () if isinstance(installation.pods_on_full_nodes, Unread) else installation.pods_on_full_nodes
    marks = [pod for pod in pods if pod.marks_full_node]
    exposed = sorted(f"{pod.namespace}/{pod.name}" for pod in pods if any(_repels(pod, mark) for mark in marks))
    if exposed:
        yield warning(
            "descheduler",
            f"a descheduler would evict {counted(len(exposed), 'running Pod')} "
            f"for the anti-affinity to {names.NODE_FULL_LABEL}: {some(exposed)}",
            f"if you run one, let it spare Pods with the label {names.ATTEMPT_LABEL}; see docs/other-tools.md",
        )


def _repels(pod: PodFacts, mark: PodFacts) -> bool:
    term = pod.full_node_term
    if term is None or pod.node_name != mark.node_name or pod.uid == mark.uid:
        return False
    return term.namespaces is None or mark.namespace in term.namespaces
