# Three containers wait. A Sandbox with this image and size starts in one, with its own command and args.
apiVersion: sandberth.dev/v1alpha1
kind: SandboxPool
metadata:
  name: python
spec:
  ready: 3
  start: OnClaim
  freeKeys: [job]  # each Sandbox may set this label itself
  template:
    spec:
      image: python:3.12-slim
      resources: {cpu: "1", memory: 512Mi}
