# Sends a team's Sandboxes and pools to the tenants' nodes, and gives Sandboxes a TTL. Needs Kubernetes 1.36.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- policy.yaml
