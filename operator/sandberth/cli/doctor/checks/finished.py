"""Warns if finished Sandboxes pile up because nothing will delete them."""

from collections import Counter
from collections.abc import Iterator

from sandberth.cli.doctor.checks.finding import Finding, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread
from sandberth.core.wording import counted
from sandberth.kube.names import Phase

MAX_KEPT = 500


def check_finished(installation: Installation) -> Iterator[Finding]:
    sandboxes = () if isinstance(installation.sandboxes, Unread) else installation.sandboxes
    kept = Counter(each["metadata"]["namespace"] for each in sandboxes if _is_kept_forever(each))
    if kept.total() <= MAX_KEPT:
        return
    where = some([f"{count} in {namespace}" for namespace, count in kept.most_common()])
    finished = counted(kept.total(), "finished Sandbox", "finished Sandboxes")
    yield warning(
        "sandboxes",
        f"{finished} have no TTL, and take memory in the operator and etcd: {where}",
        "delete them, and give new ones spec.lifetime.ttlSecondsAfterFinished "
        "(docs/lifetime.md#delete-finished-sandboxes)",
    )


def _is_kept_forever(sandbox: Object) -> bool:
    phase = (sandbox.get("status") or {}).get("phase")
    if phase not in {Phase.SUCCEEDED, Phase.FAILED} or sandbox["metadata"].get("deletionTimestamp"):
        return False
    lifetime = (sandbox.get("spec") or {}).get("lifetime") or {}
    if lifetime.get("shutdownTime") and lifetime.get("shutdownPolicy") == "Delete":
        return False
    return lifetime.get("ttlSecondsAfterFinished") is None
