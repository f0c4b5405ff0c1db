# Three Pods that use 800Mi for 70 s, far more than they request. See docs/reference/install.md#try-the-ceilings-on-kind.
apiVersion: batch/v1
kind: Job
metadata:
  name: hungry
spec:
  parallelism: 3
  completions: 3
  template:
    metadata:
      annotations: {sandberth.dev/nominal-memory: 900Mi}  # the least that a new Pod counts with
    spec:
      schedulerName: sandberth
      restartPolicy: Never
      containers:
      - name: main
        image: python:3.12-slim
        command: [python3, -c, "import time; hoard = b'x' * (800 << 20); time.sleep(70)"]
        # The memory ceiling applies only if the limits on a node add up to more than it has.
        resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 1Ti}}
