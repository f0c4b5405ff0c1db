# Ends at a fixed time at the latest, and is deleted ten minutes after its end. A lost Pod is not recreated.
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata:
  name: lifetime
spec:
  image: busybox:1.36
  command: [sleep, "60"]
  resources:
    cpu: 1
    memory: 512Mi
  lifetime:
    shutdownTime: "2040-01-01T00:00:00Z"
    ttlSecondsAfterFinished: 600
    startDeadlineSeconds: 120
  recovery: Never
