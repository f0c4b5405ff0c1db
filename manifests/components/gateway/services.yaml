# Running Sandboxes have this Service's address as their nameserver. So change it in place, and never create it again.
apiVersion: v1
kind: Service
metadata:
  name: sandberth-gateway
  namespace: sandberth-system
  labels: {app.kubernetes.io/name: sandberth-gateway}
spec:
  selector: {app.kubernetes.io/name: sandberth-gateway}
  ports:
  - {name: dns, protocol: UDP, port: 53}
  - {name: http, protocol: TCP, port: 80}
  - {name: tls, protocol: TCP, port: 443}
---
# The gateway gets its lists here. Only the leading operator listens, and it answers only the gateway's Pods.
apiVersion: v1
kind: Service
metadata:
  name: sandberth-feed
  namespace: sandberth-system
  labels: {app.kubernetes.io/name: sandberth-gateway}
spec:
  selector: {app.kubernetes.io/name: sandberth-operator}
  ports:
  - {name: feed, port: 8480}
---
# Only for scrapes, by the ServiceMonitor of the component monitoring.
apiVersion: v1
kind: Service
metadata:
  name: sandberth-gateway-metrics
  namespace: sandberth-system
  labels: {app.kubernetes.io/name: sandberth-gateway, app.kubernetes.io/component: sandberth-metrics}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: sandberth-gateway}
  ports:
  - {name: gateway, port: 8481, targetPort: metrics}
