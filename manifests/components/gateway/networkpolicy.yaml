# The kubelets' probes always pass.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: sandberth-gateway
  namespace: sandberth-system
  labels: {app.kubernetes.io/name: sandberth-gateway}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: sandberth-gateway}
  policyTypes: [Ingress]
  ingress:
  # The gateway knows a Sandbox by its address. Another Pod that gets this address later must not get the list too.
  - from:
    - namespaceSelector: {}
      podSelector:
        matchLabels: {sandberth.dev/network: Hosts}
    ports:
    - {protocol: UDP, port: 53}
    - {protocol: TCP, port: 80}
    - {protocol: TCP, port: 443}
  # Any Pod may read the metrics, except for those of Sandboxes and pools.
  - from:
    - namespaceSelector: {}
      podSelector:
        matchExpressions:
        - {key: sandberth.dev/attempt, operator: DoesNotExist}
        - {key: sandberth.dev/warm, operator: DoesNotExist}
        - {key: sandberth.dev/network, operator: DoesNotExist}
    ports:
    - {protocol: TCP, port: 8481}
