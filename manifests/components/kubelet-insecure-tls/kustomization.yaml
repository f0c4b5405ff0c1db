# The kubelet's certificate is not verified. Someone who impersonates a kubelet receives the reporter's token and can
# forge the node's report. Each reporter logs a warning.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
- patch: |-
    apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: sandberth-reporter, namespace: sandberth-system}
    spec:
      template:
        spec:
          containers:
          - name: reporter
            env:
            - {name: SANDBERTH_KUBELET_INSECURE_TLS, value: "true"}
