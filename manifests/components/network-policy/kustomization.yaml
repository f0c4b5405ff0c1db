# Allows ingress only to the ports of probes, metrics, the network check and the gateway's feed. The kubelets' probes
# always pass.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- networkpolicy.yaml
labels:
- pairs:
    app.kubernetes.io/part-of: sandberth
  includeSelectors: false
