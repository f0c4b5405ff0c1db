# A proxy that adds a model's key to the requests of closed Sandboxes, which therefore need not have the key.
# docs/agents.md shows how to use it, and what it does not protect. Apply it to the namespace of the Sandboxes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- policies.yaml
- proxy.yaml
configMapGenerator:
- name: key-proxy
  files: [start.sh]
