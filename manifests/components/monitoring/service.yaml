# Only for scrapes. The Service is headless, so every replica is scraped, including the standby.
apiVersion: v1
kind: Service
metadata:
  name: sandberth-operator-metrics
  namespace: sandberth-system
  labels: {app.kubernetes.io/name: sandberth-operator, app.kubernetes.io/component: sandberth-metrics}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # metrics matter most when a replica is not ready
  selector: {app.kubernetes.io/name: sandberth-operator}
  ports:
  - {name: metrics, port: 8080, targetPort: metrics}
