# Admission policies have no namespace. This gives each team its own, so that removing one team leaves the others'.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- transformer.yaml
