# Twenty Pods without requests, placed by load. Each counts as half a core.
# They need the optional scheduler: see docs/scheduler.md.
apiVersion: batch/v1
kind: Job
metadata:
  name: by-load
spec:
  parallelism: 20
  completions: 20
  template:
    metadata:
      annotations: {sandberth.dev/nominal-cpu: 500m}
    spec:
      schedulerName: sandberth
      restartPolicy: Never
      containers:
      - {name: main, image: "busybox:1.36", command: [sleep, "60"]}
