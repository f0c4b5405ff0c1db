# A template of agent-sandbox whose Pods are placed by load, with a warm pool and a claim.
# They need the optional scheduler: see docs/scheduler.md.
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxTemplate
metadata:
  name: agent
spec:
  podTemplate:
    metadata:
      annotations: {sandberth.dev/nominal-memory: 900Mi}  # the least that a new Pod counts with
    spec:
      schedulerName: sandberth
      containers:
      - name: main
        image: python:3.12-slim
        command: [sleep, "3600"]
        resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 8Gi}}
---
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxWarmPool
metadata:
  name: agent
spec:
  replicas: 1
  sandboxTemplateRef: {name: agent}
---
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxClaim
metadata:
  name: agent
spec:
  warmPoolRef: {name: agent}
