# overlays/kind with the gateway.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../kind
components:
- ../../components/gateway
patches:
# On a machine with two cores, a whole core for each replica would leave no room for an evaluation.
- target: {kind: Deployment, name: sandberth-gateway}
  patch: |-
    - {op: add, path: /spec/template/spec/containers/0/imagePullPolicy, value: Never}
    - {op: replace, path: /spec/template/spec/containers/0/resources/requests, value: {cpu: 100m, memory: 256Mi}}
