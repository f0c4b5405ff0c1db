# Two servers run already. Only Sandboxes with the label app=files, and the same command, get one.
apiVersion: sandberth.dev/v1alpha1
kind: SandboxPool
metadata:
  name: files
spec:
  ready: 2
  start: AtOnce
  maxAge: 30m
  selector:
    matchLabels: {app: files}
  template:
    metadata:
      labels: {app: files}
    spec:
      image: python:3.12-slim
      command: [python, -m, http.server, "8000"]
      resources: {cpu: 500m, memory: 256Mi}
