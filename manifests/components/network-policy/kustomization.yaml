# Allows ingress only to the ports of probes, metrics and the network check. The kubelets' probes always pass.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- networkpolicy.yaml
labels:
- pairs:
    app.kubernetes.io/part-of: sandberth
  includeSelectors: false
