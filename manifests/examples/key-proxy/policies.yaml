# Without this policy, any Pod in the cluster could use the keys.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: key-proxy-ingress
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: key-proxy}
  policyTypes: [Ingress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {uses-key-proxy: "true"}
        matchExpressions:
        - {key: sandberth.dev/network, operator: In, values: [Isolated, Hosts, Internet]}
    ports:
    - port: 8080
---
# This selects only closed Sandboxes. An open one with the label would lose all its other connections.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: key-proxy-egress
spec:
  podSelector:
    matchLabels: {uses-key-proxy: "true"}
    matchExpressions:
    - {key: sandberth.dev/network, operator: In, values: [Isolated, Hosts, Internet]}
  policyTypes: [Egress]
  egress:
  - to:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: key-proxy}
    ports:
    - port: 8080
