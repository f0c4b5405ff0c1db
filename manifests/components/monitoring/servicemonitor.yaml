apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: sandberth-operator
  namespace: sandberth-system
  labels: {app.kubernetes.io/name: sandberth-operator}
spec:
  selector:
    matchLabels: {app.kubernetes.io/component: sandberth-metrics}
  endpoints:
  - port: metrics
    interval: 15s
    honorLabels: false
  # The gateway, if it is installed.
  - port: gateway
    interval: 15s
    honorLabels: false
  # `sandberth scores`, if the scheduler is installed. Metrics that the operator also exports are renamed, because its
  # alerts and panels would mix both.
  - port: scores
    interval: 15s
    honorLabels: false
    metricRelabelings:
    - action: replace
      sourceLabels: [__name__]
      regex: sandberth_((?:node|placement)_.+)
      targetLabel: __name__
      replacement: sandberth_scores_$1
