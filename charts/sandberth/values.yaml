image:
  # Where the nodes pull the image from. None is published yet: build it, push it, and name it here.
  repository: sandberth
  # Its tag; empty: the version of the chart's application.
  tag: dev
  # Its digest, such as sha256:...; takes the place of the tag.
  digest: ""
  # Always, IfNotPresent or Never; empty: Kubernetes' own rule.
  pullPolicy: ""
  # Secrets to pull it with, such as {name: registry}.
  pullSecrets: []

crds:
  # Whether the chart holds the kinds Sandbox and NodeCapacity, and so upgrades them.
  enabled: true
  # Whether they stay at an uninstall. If they go, all Sandboxes go with them: delete these first, as long as the operator
  # runs, for Pods whose kind of owner is gone are nobody's to remove.
  keep: true

operator:
  # One leads, the others stand by.
  replicas: 2
  # How long the others wait for a silent leader, such as 15s; 0: no election, with one replica only; empty: 15s.
  leaseDuration: ""
  # Sandboxes worked on at once; null: 96.
  concurrency: null
  # Seconds after which a Sandbox without a node is left to kube-scheduler, for a cluster autoscaler to see; null: never.
  schedulerAfter: null
  # Seconds after which a Pod that kube-scheduler cannot bind is tried on another node; null: 30.
  unschedulableAfter: null
  # User of Sandboxes with image and without runAs: Root, NonRoot or RootWithoutCapabilities; empty: Root.
  runAs: ""
  # How log lines look, text or json; empty: text.
  logFormat: ""
  # Port of its web page, which answers to `sandberth dashboard` (a port-forward) alone; null: there is no page.
  dashboardPort: null
  # Further options of `sandberth operator`, each in one word, such as --seed=7.
  extraArgs: []
  # Further environment variables.
  extraEnv: []
  # What its containers ask for and are held to.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 512Mi}
  # Labels that its nodes must have.
  nodeSelector: {}
  # Taints that it tolerates.
  tolerations: []
  # By default two operators share no node if they can; null: no rule.
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {app.kubernetes.io/name: sandberth-operator}
  # How it is spread over zones and the like.
  topologySpreadConstraints: []
  # Its PriorityClass; empty: that of the namespace.
  priorityClassName: system-cluster-critical
  # Further annotations of its Pods.
  podAnnotations: {}
  # Further labels of its Pods.
  podLabels: {}
  podDisruptionBudget:
    # Whether a drain waits until another operator runs.
    enabled: true
    # How many may be away at once, a number or a share such as 50%.
    maxUnavailable: 1

reporter:
  # What reports the nodes. kubelet: a DaemonSet, each from its own kubelet; api: one process, from the API server.
  source: kubelet
  # Time between two reports of a node, such as 20s; empty: 20s.
  interval: ""
  # What reports give as usage: metrics, requests or none; empty: metrics.
  usage: ""
  # The DaemonSet, where source is kubelet.
  kubelet:
    # How kubelets are verified. cluster: by the cluster's authority; certificate: each by its own certificate, mounted
    # from the node (kubeadm's default; the namespace must then admit hostPath); insecure: not at all.
    tls: cluster
    # Where that certificate is on the nodes.
    certificatePath: /var/lib/kubelet/pki/kubelet.crt
    # The kubelets' port; null: 10250.
    port: null
    # Further options of `sandberth reporter`, each in one word.
    extraArgs: []
    # Further environment variables.
    extraEnv: []
    # What its containers ask for. Limits would be reported as the size of the node.
    resources:
      requests: {cpu: 10m, memory: 40Mi}
    # Labels of the nodes that it reports.
    nodeSelector: {kubernetes.io/os: linux}
    # Taints that it tolerates: by default all, for a node without a report is second choice.
    tolerations:
    - {operator: Exists}
    # Rules about its nodes.
    affinity: {}
    # Its PriorityClass.
    priorityClassName: system-node-critical
    # Further annotations of its Pods.
    podAnnotations: {}
    # Further labels of its Pods.
    podLabels: {}
  # The one process for all nodes, where source is api.
  api:
    # Whether all nodes are reported at once (sync) or spread over the interval (staggered); empty: sync.
    phase: ""
    # Further options of `sandberth reporter`, each in one word.
    extraArgs: []
    # Further environment variables.
    extraEnv: []
    # What its container asks for and is held to.
    resources:
      requests: {cpu: 100m, memory: 128Mi}
      limits: {memory: 512Mi}
    # Labels that its node must have.
    nodeSelector: {}
    # Taints that it tolerates.
    tolerations: []
    # Rules about its node.
    affinity: {}
    # Its PriorityClass; empty: that of the namespace.
    priorityClassName: ""
    # Further annotations of its Pod.
    podAnnotations: {}
    # Further labels of its Pod.
    podLabels: {}

# Feature flags that this release sets, such as best-of-k-sample-size: 5. A flag that is not here is yours to set live in
# the ConfigMap sandberth-flags, and no upgrade takes it back.
flags: {}

admissionPolicies:
  # Whether the API server refuses what a Sandbox must not ask for, and what a reporter must not write. The operator
  # checks Sandboxes once more; what reporters write nothing else checks.
  enabled: true

userRoles:
  # Whether Kubernetes' own roles view, edit and admin include Sandboxes.
  enabled: true

flowControl:
  # Whether creates of Sandboxes have a line of their own in the API server, in which each namespace has its turn.
  enabled: false
  # Its share of what an API server works on at once: 2 are five creates, where nothing else was changed there.
  shares: 2

networkPolicy:
  # Whether the Pods answer on the port of probes and metrics alone.
  enabled: false
  # Who may ask there, as the peers of a NetworkPolicy, such as {namespaceSelector: ...}; empty: everybody.
  from: []

serviceMonitor:
  # Whether Prometheus' operator is told to scrape ours; needs the kind ServiceMonitor.
  enabled: false
  # How often.
  interval: 15s
  # Labels by which your Prometheus selects it, such as {release: prometheus}.
  labels: {}

prometheusRule:
  # Whether Prometheus' operator gets the alerts, each with an entry in docs/runbook.md; needs the kind PrometheusRule.
  enabled: false
  # Labels by which your Prometheus selects them.
  labels: {}

grafanaDashboard:
  # Whether there is a ConfigMap with the dashboard, for Grafana's sidecar.
  enabled: false
  # Labels by which the sidecar selects it.
  labels: {grafana_dashboard: "1"}
  # Annotations, such as the folder that the sidecar puts it into.
  annotations: {}
