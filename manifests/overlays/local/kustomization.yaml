# For the local cluster. Its nodes have no kubelets, so the operator and the api reporter run as host processes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../../base
components:
- ../../components/api-reporter
- ../../components/flow-control  # such a machine has few cores
patches:
- patch: |-
    $patch: delete
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: sandberth-operator, namespace: sandberth-system}
- patch: |-
    $patch: delete
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: sandberth-reporter-api, namespace: sandberth-system}
- patch: |-
    $patch: delete
    apiVersion: policy/v1
    kind: PodDisruptionBudget
    metadata: {name: sandberth-operator, namespace: sandberth-system}
- patch: |-
    $patch: delete
    apiVersion: v1
    kind: Service
    metadata: {name: sandberth-network-check, namespace: sandberth-system}
