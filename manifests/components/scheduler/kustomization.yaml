# A second kube-scheduler that places Pods with `schedulerName: sandberth` by load.
# Its image has the oldest supported version. Set the version of your API server with `images` in your overlay.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- rbac.yaml
- configuration.yaml
- deployment.yaml
patches:
- target: {kind: Deployment, name: sandberth-operator}
  patch: |-
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: sandberth-operator}
    spec:
      template:
        spec:
          containers:
          - name: operator
            env:
            - {name: SANDBERTH_SCHEDULER_NAME, value: sandberth}
labels:
- pairs:
    app.kubernetes.io/part-of: sandberth
  includeSelectors: false
images:
- name: sandberth
  newTag: dev
