# How kwok plays the kubelet: what happens to nodes and pods, and after how long.
#
# Annotations of a pod (values are strings):
#   kwok.sandberth.test/exit             exit code; the pod ends with it, after ...
#   kwok.sandberth.test/exit-after       ... this long in phase Running, such as 5s (default 1s)
#   kwok.sandberth.test/fail-reason      a kubelet's refusal, such as OutOfcpu: Failed with this reason, never Running
#   kwok.sandberth.test/pending          "true": stays Pending for ever
#   kwok.sandberth.test/terminate-after  how long a deletion takes, such as 30s (default 50ms)
# Annotation of a node:
#   kwok.sandberth.test/ready            "False" or "Unknown": the node loses Ready, until the annotation goes
apiVersion: config.kwok.x-k8s.io/v1alpha1
kind: KwokConfiguration
metadata: {name: kwok}
options:
  # 4 writers are kwok's default; each waits for the API server, so bursts need more.
  podPlayStageParallelism: 16
  # A configuration replaces all defaults; these are kwok's own.
  nodePlayStageParallelism: 4
  nodeLeaseParallelism: 4
  podsOnNodeSyncParallelism: 1
---
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: node-ready}
spec:
  resourceRef: {apiGroup: v1, kind: Node}
  selector:
    matchExpressions:
    - {key: '.status.conditions.[] | select( .type == "Ready" ) | .status', operator: NotIn, values: ["True"]}
    - {key: '.metadata.annotations["kwok.sandberth.test/ready"]', operator: DoesNotExist}
  next:
    # Leaves capacity and allocatable as they were created.
    statusTemplate: |
      {{ $now := Now }}
      phase: Running
      conditions:
      - {type: Ready, status: "True", reason: KubeletReady, message: kwok, lastHeartbeatTime: {{ $now | Quote }}, lastTransitionTime: {{ $now | Quote }}}
      - {type: MemoryPressure, status: "False", reason: KubeletHasSufficientMemory, message: kwok, lastHeartbeatTime: {{ $now | Quote }}, lastTransitionTime: {{ $now | Quote }}}
      - {type: DiskPressure, status: "False", reason: KubeletHasNoDiskPressure, message: kwok, lastHeartbeatTime: {{ $now | Quote }}, lastTransitionTime: {{ $now | Quote }}}
      - {type: PIDPressure, status: "False", reason: KubeletHasSufficientPID, message: kwok, lastHeartbeatTime: {{ $now | Quote }}, lastTransitionTime: {{ $now | Quote }}}
---
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: node-not-ready}
spec:
  resourceRef: {apiGroup: v1, kind: Node}
  selector:
    matchExpressions:
    - {key: '.status.conditions.[] | select( .type == "Ready" ) | .status', operator: In, values: ["True"]}
    - {key: '.metadata.annotations["kwok.sandberth.test/ready"]', operator: Exists}
  next:
    statusTemplate: |
      {{ $now := Now }}
      conditions:
      - {type: Ready, status: {{ index .metadata.annotations "kwok.sandberth.test/ready" | Quote }}, reason: KubeletNotReady, message: kwok, lastHeartbeatTime: {{ $now | Quote }}, lastTransitionTime: {{ $now | Quote }}}
---
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: pod-running}
spec:
  resourceRef: {apiGroup: v1, kind: Pod}
  selector:
    matchExpressions:
    - {key: .metadata.deletionTimestamp, operator: DoesNotExist}
    - {key: .status.phase, operator: In, values: [Pending]}
    - {key: '.metadata.annotations["kwok.sandberth.test/fail-reason"]', operator: DoesNotExist}
    - {key: '.metadata.annotations["kwok.sandberth.test/pending"]', operator: NotIn, values: ["true"]}
  next:
    patches:
    # Of the version that it saw: where events are late kwok plays a pod twice, and the second time would give it another
    # address. What comes too late is refused, and said in its log.
    - subresource: status
      template: |
        {{ $now := Now }}
        metadata: {resourceVersion: {{ .metadata.resourceVersion | Quote }}}
        status:
          phase: Running
          startTime: {{ $now | Quote }}
          hostIP: {{ NodeIPWith .spec.nodeName | Quote }}
          podIP: {{ PodIPWith .spec.nodeName ( or .spec.hostNetwork false ) ( or .metadata.uid "" ) ( or .metadata.name "" ) ( or .metadata.namespace "" ) | Quote }}
          conditions:
          {{ range $type := (list "PodScheduled" "Initialized" "Ready" "ContainersReady") }}
          - {type: {{ $type }}, status: "True", lastTransitionTime: {{ $now | Quote }}}
          {{ end }}
          {{ range .spec.readinessGates }}
          - {type: {{ .conditionType | Quote }}, status: "True", lastTransitionTime: {{ $now | Quote }}}
          {{ end }}
          {{ if .spec.initContainers }}
          initContainerStatuses:
          {{ range .spec.initContainers }}
          {{ if eq ( or .restartPolicy "" ) "Always" }}
          - {name: {{ .name | Quote }}, image: {{ .image | Quote }}, imageID: "", ready: true, started: true, restartCount: 0, state: {running: {startedAt: {{ $now | Quote }}}}}
          {{ else }}
          - {name: {{ .name | Quote }}, image: {{ .image | Quote }}, imageID: "", ready: true, started: false, restartCount: 0, state: {terminated: {exitCode: 0, reason: Completed, startedAt: {{ $now | Quote }}, finishedAt: {{ $now | Quote }}}}}
          {{ end }}
          {{ end }}
          {{ end }}
          containerStatuses:
          {{ range .spec.containers }}
          - {name: {{ .name | Quote }}, image: {{ .image | Quote }}, imageID: "", ready: true, started: true, restartCount: 0, state: {running: {startedAt: {{ $now | Quote }}}}}
          {{ end }}
---
# A kubelet that refuses a pod starts none of its containers.
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: pod-refused}
spec:
  resourceRef: {apiGroup: v1, kind: Pod}
  selector:
    matchExpressions:
    - {key: .metadata.deletionTimestamp, operator: DoesNotExist}
    - {key: .status.phase, operator: In, values: [Pending]}
    - {key: '.metadata.annotations["kwok.sandberth.test/fail-reason"]', operator: Exists}
  next:
    statusTemplate: |
      {{ $reason := index .metadata.annotations "kwok.sandberth.test/fail-reason" }}
      phase: Failed
      reason: {{ $reason | Quote }}
      message: {{ printf "Pod was rejected: %s" $reason | Quote }}
      startTime: {{ Now | Quote }}
---
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: pod-exit}
spec:
  resourceRef: {apiGroup: v1, kind: Pod}
  selector:
    matchExpressions:
    - {key: .metadata.deletionTimestamp, operator: DoesNotExist}
    - {key: .status.phase, operator: In, values: [Running]}
    - {key: '.metadata.annotations["kwok.sandberth.test/exit"]', operator: Exists}
  delay:
    durationMilliseconds: 1000
    durationFrom: {expressionFrom: '.metadata.annotations["kwok.sandberth.test/exit-after"]'}
  next:
    statusTemplate: |
      {{ $now := Now }}
      {{ $code := index .metadata.annotations "kwok.sandberth.test/exit" }}
      {{ $succeeded := eq $code "0" }}
      {{ $started := or .status.startTime $now }}
      phase: {{ if $succeeded }}Succeeded{{ else }}Failed{{ end }}
      conditions:
      {{ range $type := (list "Ready" "ContainersReady") }}
      - {type: {{ $type }}, status: "False", reason: {{ if $succeeded }}PodCompleted{{ else }}PodFailed{{ end }}, lastTransitionTime: {{ $now | Quote }}}
      {{ end }}
      containerStatuses:
      {{ range .spec.containers }}
      - {name: {{ .name | Quote }}, image: {{ .image | Quote }}, imageID: "", ready: false, started: false, restartCount: 0, state: {terminated: {exitCode: {{ $code }}, reason: {{ if $succeeded }}Completed{{ else }}Error{{ end }}, startedAt: {{ $started | Quote }}, finishedAt: {{ $now | Quote }}}}}
      {{ end }}
---
# The object goes when its finalizers have gone, as with a kubelet.
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: pod-delete}
spec:
  resourceRef: {apiGroup: v1, kind: Pod}
  selector:
    matchExpressions:
    - {key: .metadata.deletionTimestamp, operator: Exists}
    - {key: .metadata.finalizers, operator: DoesNotExist}
    - {key: '.metadata.deletionGracePeriodSeconds | tostring', operator: NotIn, values: ["0"]}
  delay:
    durationMilliseconds: 50
    durationFrom: {expressionFrom: '.metadata.annotations["kwok.sandberth.test/terminate-after"]'}
  next: {delete: true}
---
# The API server itself removes a Pod without a grace period, unless that request is interrupted. Any update then
# completes it. `delete: true` could hit the Pod's replacement, because it goes by name, and kwok does not always cancel
# the timer of a Pod that is gone.
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: pod-delete-left-over}
spec:
  resourceRef: {apiGroup: v1, kind: Pod}
  selector:
    matchExpressions:
    - {key: .metadata.finalizers, operator: DoesNotExist}
    - {key: '.metadata.deletionGracePeriodSeconds | tostring', operator: In, values: ["0"]}
  delay: {durationMilliseconds: 5000}
  next:
    patches:
    - template: |
        metadata:
          resourceVersion: {{ .metadata.resourceVersion | Quote }}
          annotations:
            kwok.sandberth.test/left-over: {{ .metadata.resourceVersion | Quote }}
