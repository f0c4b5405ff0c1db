# What every team gets (docs/teams.md). Apply a team's folder, which adds its name and its quota.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- namespace.yaml
- limitrange.yaml
- client.yaml
- secrets.yaml
- node-policy.yaml
- pool.yaml
