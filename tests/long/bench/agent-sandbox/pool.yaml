apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxTemplate
metadata: {name: pause}
spec:
  podTemplate:
    spec:
      containers:
      - name: main
        image: pause  # enough for simulated nodes; name a real image for real ones
        resources:
          limits: {cpu: 100m, memory: 64Mi}
---
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxWarmPool
metadata: {name: pause}
spec:
  replicas: 1  # --pool replaces it
  sandboxTemplateRef: {name: pause}
