# Sandberth with a gateway that also serves a model inside the cluster, and keeps Sandboxes from a public range.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../../base
components:
- ../../components/gateway
patches:
# An endpoint may be private, and may have any port but 8481. A Sandbox must still list its name.
- target: {kind: Deployment, name: sandberth-gateway}
  patch: |-
    - {op: add, path: /spec/template/spec/containers/0/args/-, value: "--endpoint=vllm.models.svc.cluster.local:8000"}
# Add each port other than 80 and 443 once to the Service, and once to the NetworkPolicy.
- target: {kind: Service, name: sandberth-gateway}
  patch: |-
    - {op: add, path: /spec/ports/-, value: {name: endpoint-8000, protocol: TCP, port: 8000}}
- target: {kind: NetworkPolicy, name: sandberth-gateway}
  patch: |-
    - {op: add, path: /spec/ingress/0/ports/-, value: {protocol: TCP, port: 8000}}
# If the operator has blocked ranges, the gateway needs the same.
- target: {kind: Deployment, name: sandberth-operator|sandberth-gateway}
  patch: |-
    - {op: add, path: /spec/template/spec/containers/0/args/-, value: --blocked-ranges=198.51.100.0/24}
