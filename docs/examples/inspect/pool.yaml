apiVersion: sandberth.dev/v1alpha1
kind: SandboxPool
metadata: {name: inspect}
spec:
  ready: 20
  start: OnClaim
  template:
    spec:
      image: python:3.12-slim
      resources: {cpu: 500m, memory: 256Mi}
      network: Isolated
      runAs: Root
      allowPrivilegeEscalation: true
