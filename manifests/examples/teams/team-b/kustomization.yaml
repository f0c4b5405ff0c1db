# One team (docs/teams.md). For another, copy this folder and change the namespace.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: team-b
resources:
- ../base
- quota.yaml
components:
# - ../defaults  # Needs Kubernetes 1.36.
transformers:
- ../policy-names
