"""Says how to change installed objects with the tool that installed them, so that each field keeps one manager."""

from sandberth.cli.doctor.checks.installation import Installation, Unread
from sandberth.kube.resources.helmrelease import HelmRelease, helm_release_of

_INSTALL = "apply your overlay, or helm upgrade --install (docs/install.md)"
_APPLY_CRDS = "kubectl apply -k crds (docs/upgrade.md)"


def install_advice(installation: Installation, *chart_values: str, without_helm: str = _INSTALL) -> str:
    release = _helm_release(installation)
    return without_helm if release is None else release.upgrade_command(*chart_values)


def crd_advice(installation: Installation) -> str:
    """Advise kubectl only if the CRDs are known not to be Helm's. A release can leave them out with `crds.enabled`."""
    found = [each for each in installation.definitions.values() if not isinstance(each, Unread)]
    if not found:
        return install_advice(installation, "crds.enabled=true")
    if any(map(helm_release_of, found)):
        return install_advice(installation)
    return _APPLY_CRDS


def _helm_release(installation: Installation) -> HelmRelease | None:
    # The CRDs are no evidence, because they outlive their release.
    for each in (installation.operator, installation.flags, *installation.policies.values()):
        if not isinstance(each, Unread) and (release := helm_release_of(each)):
            return release
    return None
