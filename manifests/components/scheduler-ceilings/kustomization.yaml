# Lets Pods with `schedulerName: sandberth` wait at the ceilings. List it after the component scheduler.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
- patch: |-
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: sandberth-scheduler, namespace: sandberth-system}
    spec:
      template:
        spec:
          containers:
          - name: scores
            args: ["scores", "--ceilings"]
          - name: kube-scheduler
            command: ["kube-scheduler", "--config=/etc/sandberth/config-ceilings.yaml"]
