# A whole pod spec: an init container, a sidecar, an own volume. Its size is the sum of its requests.
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata:
  name: template
spec:
  podTemplate:
    metadata:
      labels:
        team: research
    spec:
      restartPolicy: Never
      initContainers:
      - name: checkout
        image: busybox:1.36
        command: [sh, -c, "echo 'print(6 * 7)' > /app/main.py"]
        volumeMounts:
        - {name: app, mountPath: /app}
        resources:
          requests: {cpu: 100m, memory: 64Mi}
      containers:
      - name: runner
        image: python:3.12-slim
        command: [python, /app/main.py]
        volumeMounts:
        - {name: app, mountPath: /app}
        resources:
          requests: {cpu: 250m, memory: 512Mi}
          limits: {memory: 512Mi}
      volumes:
      - name: app
        emptyDir: {sizeLimit: 1Gi}
  recovery: Recreate  # Replace a lost Pod, because the program is safe to run again.
