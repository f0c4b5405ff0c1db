# One reporter for all nodes, from the API server, instead of one on each node: for clusters where kubelets cannot
# be reached or no DaemonSet may run.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- deployment.yaml
- rbac.yaml
patches:
- patch: |-
    $patch: delete
    apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: sandberth-reporter, namespace: sandberth-system}
labels:
- pairs:
    app.kubernetes.io/part-of: sandberth
  includeSelectors: false
images:
- name: sandberth
  newTag: dev
