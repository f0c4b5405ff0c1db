# The flags of the article that Sandberth is based on, each at its default. Change a value, and apply your copy:
#   kubectl apply -f flags.yaml
# Upgrades keep what you apply, unless your overlay has this ConfigMap too,
# or `kubectl apply --prune` selects its label.
# `sandberth flags` lists all flags, and docs/configuration.md explains them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: sandberth-flags
  namespace: sandberth-system
  labels:
    app.kubernetes.io/part-of: sandberth  # A backup of the installation selects this.
data:
  sandbox-placement-optimistic-resource-accounting: "true"
  best-of-k-sample-size: "3"  # K
  best-of-k-max-overcommit: "400"  # R, in percent
  best-of-k-alpha: "50"  # in percent
  best-of-k-too-many-starting: "false"
