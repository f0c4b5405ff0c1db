# The least that a Sandbox needs: an image and a size.
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata:
  name: minimal
spec:
  image: busybox:1.36
  command: [sleep, "3600"]
  resources:
    cpu: 0.5
    memory: 256Mi
