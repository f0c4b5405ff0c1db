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
      Set flags under data. installed-flags applies only to keys that are not set there. The values in force are in the ConfigMap sandberth-flags-status.
      sandbox-placement-optimistic-resource-accounting  # switch: count what was created and deleted since the last report
      sandbox-placement-id-reconciliation  # switch: count every sandbox once, by its ID; wins over the one above
      best-of-k-sample-size  # K: nodes that one placement compares; a number, or all
      best-of-k-max-overcommit  # R: CPU that may be promised on a node, in percent of what it has
      best-of-k-alpha  # weight of the CPU usage in the score, in percent
      best-of-k-too-many-starting  # switch: cap how many sandboxes may be starting on one node
      max-starting-instances-per-node  # the cap on starting sandboxes; inactive while the switch above is off
      best-of-k-sampler  # how the K nodes are drawn: uniform, or deck (more even); inactive while K is all
      best-of-k-projected-usage  # switch: project a node's usage between reports, and let the score follow expected CPU usage; its installed value is inactive while the first two flags are both off
      best-of-k-image-locality  # switch: prefer nodes that have the image or are pulling it; inactive while the first two flags are both off
      best-of-k-memory-score  # switch: score memory as well as CPU; inactive while the first two flags are both off
      best-of-k-target-load  # fill the oldest nodes to this percentage, so that an autoscaler can remove the others; 0 is off
      best-of-k-memory-ceiling  # a node whose Sandboxes' limits exceed its memory takes none above this use, in percent; 0 is off
      best-of-k-cpu-ceiling  # a node whose Sandboxes' sizes exceed its CPUs takes none above this usage, in percent; 0 is off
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
    kubernetes.io/description: The flags in force, written by the operator. Set flags in sandberth-flags, not here.
