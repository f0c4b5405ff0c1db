"""Finds Pods that have Sandberth's labels but no owner.

A restore from backup leaves such Pods, and so does `kubectl delete --cascade=orphan`. The operator deletes those that
are unclaimed warm Pods. It leaves the others alone, because they may hold somebody's work.
"""

from collections import defaultdict
from collections.abc import Iterator

from sandberth.cli.common.conditions import condition_of
from sandberth.cli.doctor.checks.finding import Finding, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread
from sandberth.cli.doctor.checks.objects import skipped
from sandberth.core.wording import counted
from sandberth.kube import names
from sandberth.kube.names import PlacedReason

_BLOCKING = "blocking the Sandbox of the same name"
_UNMANAGED = "managed by no Sandbox"
_WARM = "left over from a pool"
_FIXES = {
    _BLOCKING: "a Sandbox starts once its name is free; save your data and delete each Pod",
    _UNMANAGED: "a restored Sandbox gets a new Pod, so its program may run twice; save your data and delete each Pod",
    _WARM: "the operator deletes unclaimed warm Pods; if these stay, see the findings about it, or delete each Pod",
}
_LIST_ALL = (
    f"kubectl get pods -A -l {names.ATTEMPT_LABEL} "
    "-o 'custom-columns=NAMESPACE:.metadata.namespace,NAME:.metadata.name,OWNER:.metadata.ownerReferences[*].kind'"
)


def check_ownerless_pods(installation: Installation) -> Iterator[Finding]:
    """Name the Pods without an owner, grouped by their effect. A cluster without such Pods yields no finding."""
    check = "pod owners"
    pods = installation.ownerless_pods
    if isinstance(pods, Unread):
        yield skipped(check, pods)
        return
    sandboxes = () if isinstance(installation.sandboxes, Unread) else installation.sandboxes
    blocked = {_key(each) for each in sandboxes if _waits_for_its_pod_name(each)}
    by_effect: dict[str, list[tuple[str, str]]] = defaultdict(list)
    for pod in pods:
        if not pod["metadata"].get("deletionTimestamp"):
            is_warm = {names.POOL_LABEL, names.WARM_LABEL} <= (pod["metadata"].get("labels") or {}).keys()
            by_effect[_WARM if is_warm else _BLOCKING if _key(pod) in blocked else _UNMANAGED].append(_key(pod))
    for effect, found in sorted(by_effect.items()):
        shown = some([f"{namespace}/{name}" for namespace, name in found])
        namespace, name = found[0]
        fix = f"{_FIXES[effect]}: kubectl delete pod {name} -n {namespace}"
        if len(found) > 1:
            fix += f"; to list all Pods with their owners: {_LIST_ALL}"
        yield warning(check, f"{counted(len(found), 'Pod')} without an owner, {effect}: {shown}", fix)


def _waits_for_its_pod_name(sandbox: Object) -> bool:
    is_pending = (sandbox.get("status") or {}).get("phase") == names.Phase.PENDING
    return is_pending and condition_of(sandbox, "Placed").get("reason") == PlacedReason.POD_NAME_TAKEN


def _key(body: Object) -> tuple[str, str]:
    return body["metadata"]["namespace"], body["metadata"]["name"]
