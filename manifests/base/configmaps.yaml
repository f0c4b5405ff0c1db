# Feature flags, read live: kubectl -n sandberth-system edit configmap sandberth-flags
# No key is set here, so that applying the manifests again (an upgrade) keeps your values.
apiVersion: v1
kind: ConfigMap
metadata:
  name: sandberth-flags
  namespace: sandberth-system
  annotations:
    # The values of this installation. A key under data wins.
    sandberth.dev/installed-flags: |
      sandbox-placement-optimistic-resource-accounting=true
      best-of-k-projected-usage=true
    sandberth.dev/keys: |
      What may stand under data, with the default that holds while it is neither there nor installed:
      sandbox-placement-optimistic-resource-accounting: "false"  # count what was created and deleted since the last report
      sandbox-placement-id-reconciliation: "false"  # count every sandbox once, by its ID; wins over the one above
      best-of-k-sample-size: "3"  # K: nodes that one placement compares; a number from 1, or all
      best-of-k-max-overcommit: "400"  # R: CPU that may be promised on a node, in percent of what it has
      best-of-k-alpha: "50"  # weight of the CPU usage in the score, in percent
      best-of-k-too-many-starting: "false"  # whether to cap how many sandboxes may be starting on one node
      max-starting-instances-per-node: "3"  # that cap
      best-of-k-sampler: "uniform"  # how the K nodes are drawn: uniform, or deck (more even)
      best-of-k-projected-usage: "false"  # project the usage of a node between its reports
