# Feature flags, read live: kubectl -n sandberth-system edit configmap sandberth-flags
# No key is set here, so that applying the manifests again (an upgrade) keeps your values.
apiVersion: v1
kind: ConfigMap
metadata:
  name: sandberth-flags
  namespace: sandberth-system
  annotations:
    # kubectl sorts annotations, and this name puts the advice above the installed values.
    sandberth.dev/how-to-set: |
      Do not edit these annotations: an upgrade resets them. Set flags under the top-level key data, for example:
      data:
        best-of-k-sample-size: "5"
    sandberth.dev/installed-flags: |
      best-of-k-image-locality=true
      best-of-k-memory-ceiling=80
      best-of-k-memory-score=true
      best-of-k-projected-usage=true
      sandbox-placement-optimistic-resource-accounting=true
    sandberth.dev/keys: |
      Set flags under data. installed-flags applies only to keys that are not set there. The effective values are in the ConfigMap sandberth-flags-status.
      sandbox-placement-optimistic-resource-accounting  # true or false: account for Sandboxes created or deleted since a node's last report
      sandbox-placement-id-reconciliation  # true or false: count every Sandbox exactly once, by ID; overrides the flag above
      best-of-k-sample-size  # number of nodes compared per placement (K), or "all"
      best-of-k-max-overcommit  # CPU overcommit ratio (R) in percent
      best-of-k-alpha  # weight of CPU usage in the score, in percent
      best-of-k-too-many-starting  # true or false: limit concurrent Sandbox starts per node
      max-starting-instances-per-node  # maximum concurrent starts per node; inactive while the flag above is off
      best-of-k-sampler  # how the K nodes are sampled: uniform, or deck (shuffled, weighted by CPU); inactive while K is all
      best-of-k-projected-usage  # true or false: estimate usage between reports, and score nodes by expected CPU usage; its installed value is inactive while the first two flags are both off
      best-of-k-image-locality  # true or false: prefer nodes that have the image or are pulling it; inactive while the first two flags are both off
      best-of-k-memory-score  # true or false: score memory as well as CPU; inactive while the first two flags are both off
      best-of-k-target-load  # fill the oldest nodes to this percentage, so that the others become empty; 0 is off
      best-of-k-memory-ceiling  # stop placing on an overcommitted node at this memory usage, in percent; 0 is off
      best-of-k-cpu-ceiling  # stop placing on an overcommitted node at this expected CPU usage, in percent; 0 is off
---
# The same values as in the annotation above. They apply if sandberth-flags is deleted, or replaced without it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: sandberth-installed-flags
  namespace: sandberth-system
  annotations:
    kubernetes.io/description: Keeps the installed values if sandberth-flags is replaced. Set flags there, not here.
data:
  best-of-k-image-locality: "true"
  best-of-k-memory-ceiling: "80"
  best-of-k-memory-score: "true"
  best-of-k-projected-usage: "true"
  sandbox-placement-optimistic-resource-accounting: "true"
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: sandberth-flags-status
  namespace: sandberth-system
  annotations:
    kubernetes.io/description: The effective flags, written by the operator. Set flags in sandberth-flags, not here.
