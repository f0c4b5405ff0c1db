"""A Pod inherits the labels and annotations of deployment tools, except those by which it would be pruned."""

from sandberth.kube.names import Network
from sandberth.kube.podbuilding.building import pod_metadata
from sandberth.kube.podbuilding.unbound import source_of
from tests.unit.sandbox_specs import a_sandbox, a_template, an_image

PRUNING = {
    "labels": {"applyset.kubernetes.io/part-of": "set"},
    "annotations": {"kubectl.kubernetes.io/last-applied-configuration": "{}"},
}
HARMLESS = {
    "labels": {"app.kubernetes.io/instance": "app", "kustomize.toolkit.fluxcd.io/name": "app"},
    "annotations": {"argocd.argoproj.io/tracking-id": "app", "meta.helm.sh/release-name": "app"},
}


def test_pod_gets_pruning_keys_neither_from_its_sandbox_nor_from_the_template():
    spec = a_template()
    spec["podTemplate"]["metadata"] = PRUNING

    assert pod_metadata(a_sandbox(spec, **PRUNING)) == {"labels": {}, "annotations": {}}


def test_pod_gets_the_keys_of_argo_cd_flux_and_helm():
    assert pod_metadata(a_sandbox(an_image(), **HARMLESS)) == HARMLESS


def test_unbound_pod_keeps_its_released_digest_if_its_sandbox_has_pruning_keys():
    assert source_of(a_sandbox(an_image(recovery="Recreate"), **PRUNING), Network.OPEN) == "f37cdba4ce2a884c"
