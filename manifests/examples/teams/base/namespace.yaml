apiVersion: v1
kind: Namespace
metadata:
  name: team  # The team's kustomization replaces it.
  labels:
    pod-security.kubernetes.io/enforce: baseline
    # Sandboxes reach public addresses and DNS, but no Pod or Service. That takes both labels.
    sandberth.dev/minimum-network: Internet
    sandberth.dev/allow-internet: "true"
