# Six Sandboxes for a kind cluster. They use Sandberth's image, because every node has it.
# Recreate brings them back after a drain, or a restart of the cluster.
---
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata:
  name: sample-1
spec:
  image: sandberth:dev
  command: [sh, -c, "trap 'exit 0' TERM; echo hello from sample-1; sleep 86400 & wait"]
  resources:
    cpu: 250m
    memory: 64Mi
  recovery: Recreate
---
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata:
  name: sample-2
spec:
  image: sandberth:dev
  command: [sh, -c, "trap 'exit 0' TERM; echo hello from sample-2; sleep 86400 & wait"]
  resources:
    cpu: 250m
    memory: 64Mi
  recovery: Recreate
---
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata:
  name: sample-3
spec:
  image: sandberth:dev
  command: [sh, -c, "trap 'exit 0' TERM; echo hello from sample-3; sleep 86400 & wait"]
  resources:
    cpu: 250m
    memory: 64Mi
  recovery: Recreate
---
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata:
  name: sample-4
spec:
  image: sandberth:dev
  command: [sh, -c, "trap 'exit 0' TERM; echo hello from sample-4; sleep 86400 & wait"]
  resources:
    cpu: 250m
    memory: 64Mi
  recovery: Recreate
---
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata:
  name: sample-5
spec:
  image: sandberth:dev
  command: [sh, -c, "trap 'exit 0' TERM; echo hello from sample-5; sleep 86400 & wait"]
  resources:
    cpu: 250m
    memory: 64Mi
  recovery: Recreate
---
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata:
  name: sample-6
spec:
  image: sandberth:dev
  command: [sh, -c, "trap 'exit 0' TERM; echo hello from sample-6; sleep 86400 & wait"]
  resources:
    cpu: 250m
    memory: 64Mi
  recovery: Recreate
