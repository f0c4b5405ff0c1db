# For clusters with the Prometheus Operator (its CRDs ServiceMonitor and PrometheusRule must be defined) and Grafana's
# sidecar, which picks up ConfigMaps with this label. docs/monitoring.md says how to use the parts without them.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- service.yaml
- servicemonitor.yaml
- prometheusrule.yaml
configMapGenerator:
- name: sandberth-dashboard
  namespace: sandberth-system
  files:
  - sandberth.json=dashboard.json
  options:
    disableNameSuffixHash: true
    labels:
      grafana_dashboard: "1"
labels:
- pairs:
    app.kubernetes.io/part-of: sandberth
  includeSelectors: false
