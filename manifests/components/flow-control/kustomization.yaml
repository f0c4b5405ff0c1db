# Gives Sandbox creates their own priority level, with fair queuing by namespace, so a burst does not delay watches. For
# control planes with few cores; docs/operations.md says when it does harm.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- flowcontrol.yaml
labels:
- pairs:
    app.kubernetes.io/part-of: sandberth
  includeSelectors: false
