apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- sandboxes.sandberth.dev.yaml
- nodecapacities.sandberth.dev.yaml
- sandboxpools.sandberth.dev.yaml
