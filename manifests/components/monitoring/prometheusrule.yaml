# spec also works as a plain Prometheus rule file. Each alert has an entry in docs/runbook.md. Every replica is scraped
# and knows all nodes and Sandboxes, so gauges use max. Only the leader counts, so counters use sum.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: sandberth
  namespace: sandberth-system
  labels: {app.kubernetes.io/name: sandberth-operator}
spec:
  groups:
  - name: sandberth.operator
    rules:
    - alert: SandberthOperatorDown
      expr: absent(sandberth_leader)
      for: 5m
      labels: {severity: critical}
      annotations:
        summary: No Sandberth operator answers scrapes.
        description: Prometheus has had no metrics of any replica for five minutes. If none runs, no new Sandbox gets a Pod; running ones stay.
        runbook_url: docs/runbook.md#sandberthoperatordown
    - alert: SandberthNoLeader
      expr: max(sandberth_leader) == 0
      for: 2m
      labels: {severity: critical}
      annotations:
        summary: No replica of the Sandberth operator leads.
        description: For two minutes no replica has held the Lease, so nothing is placed, followed or cleaned up. Running Sandboxes stay.
        runbook_url: docs/runbook.md#sandberthnoleader
    - alert: SandberthOperatorRestarts
      # A subquery would sample once a minute and miss shorter-lived processes.
      expr: max(changes(process_start_time_seconds[30m]) and on (job, instance) last_over_time(sandberth_leader[30m])) > 3
      labels: {severity: warning}
      annotations:
        summary: A Sandberth operator restarts repeatedly.
        description: One replica has started {{ $value | humanize }} times within half an hour.
        runbook_url: docs/runbook.md#sandberthoperatorrestarts
    - alert: SandberthShellRestarts
      expr: max(increase(sandberth_shell_restarts_total[15m])) > 5
      labels: {severity: warning}
      annotations:
        summary: kopf restarts repeatedly.
        description: The watches of Nodes, NodeCapacities and flags restarted {{ $value | humanize }} times within 15 minutes; the resync finds missed changes a minute late.
        runbook_url: docs/runbook.md#sandberthshellrestarts
    - alert: SandberthInternalErrors
      expr: sum(increase(sandberth_work_errors_total[15m])) + sum(increase(sandberth_listener_errors_total[15m])) > 0
      labels: {severity: warning}
      annotations:
        summary: The Sandberth operator had an internal error.
        description: The work was retried; the log has a traceback for each. Please report it.
        runbook_url: docs/runbook.md#sandberthinternalerrors
    - alert: SandberthQueueSlow
      # Only status.heldMemory waits in the lane "held", which delays nothing else.
      expr: max by (lane) (sandberth_queue_oldest_seconds{lane!="held"}) > 30
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: Work waits for more than half a minute in the queue {{ $labels.lane }}.
        description: The oldest entry has waited {{ $value | humanizeDuration }} for a worker.
        runbook_url: docs/runbook.md#sandberthqueueslow
    - alert: SandberthManyFinishedSandboxes
      # The sum is taken for each replica, because a standby caches them too.
      expr: max(sum without (phase) (sandberth_sandboxes{phase=~"Succeeded|Failed"})) > 20000
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: Finished Sandboxes are filling the operator's memory.
        description: A replica holds {{ $value | humanize }} finished Sandboxes. Delete them, and give new ones a TTL.
        runbook_url: docs/runbook.md#sandberthmanyfinishedsandboxes
    - alert: SandberthGatewayUnavailable
      expr: |-
        count(
          up{job="sandberth-gateway-metrics"} == 0
            or sandberth_gateway_operator_connected == 0
            or sandberth_sandboxes_waiting{reason="GatewayMissing"} > 0
        ) > 0
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: The gateway for Sandboxes with the network Hosts is missing or impaired.
        description: A replica is down or gets no lists from the operator, or Sandboxes wait for a gateway.
        runbook_url: docs/runbook.md#sandberthgatewayunavailable
    - alert: SandberthGatewayLacksCpu
      # A replica that does not get its core runs late. One that uses all of it for downloads stays on time.
      expr: |-
        count by (pod) (
          rate(sandberth_gateway_lag_seconds_total[2m]) > 0.05
            or rate(process_cpu_seconds_total{job="sandberth-gateway-metrics"}[2m]) > 0.9
        )
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: The gateway's replica {{ $labels.pod }} lacks CPU.
        description: It runs late or uses its whole core, so all its connections are slow. Add replicas.
        runbook_url: docs/runbook.md#sandberthgatewaylackscpu
    - alert: SandberthGatewayLacksMemory
      # The second window is longer than the delay, so that a single shed connection fires the alert.
      expr: |-
        count by (pod) (
          sandberth_gateway_reserved_bytes / sandberth_gateway_capacity_bytes > 0.9
            or increase(sandberth_gateway_shed_connections_total[15m]) > 0
        )
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: The gateway's replica {{ $labels.pod }} lacks memory.
        description: It is nearly full, or has refused or reset connections because it was. Add replicas.
        runbook_url: docs/runbook.md#sandberthgatewaylacksmemory
  - name: sandberth.placement
    rules:
    - alert: SandberthNoRoom
      expr: max by (reason) (sandberth_longest_wait_seconds{reason=~"NoEligibleNode|NodesRefused|Unschedulable"}) > 600
      labels: {severity: warning}
      annotations:
        summary: Sandboxes find no node ({{ $labels.reason }}).
        description: The longest wait is {{ $value | humanizeDuration }}.
        runbook_url: docs/runbook.md#sandberthnoroom
    - alert: SandberthPodsRefused
      # This counts them, because clients that give up and try again keep the longest wait short.
      expr: max by (reason) (sandberth_sandboxes_waiting{reason=~"RefusedByPolicy|NetworkPolicyMissing"}) > 0
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: The Pods of Sandboxes are being refused ({{ $labels.reason }}).
        description: "{{ $value }} Sandboxes wait because of a policy, a webhook or a missing permission. The operator's log quotes the error."
        runbook_url: docs/runbook.md#sandberthpodsrefused
    - alert: SandberthQuotaExceeded
      expr: max(sandberth_sandboxes_waiting{reason="QuotaExceeded"}) > 0
      for: 10m
      labels: {severity: info}
      annotations:
        summary: Sandboxes wait for a ResourceQuota.
        description: "{{ $value }} Sandboxes wait. The operator's log names the namespace and the quota."
        runbook_url: docs/runbook.md#sandberthquotaexceeded
    - alert: SandberthPlacementSlow
      expr: histogram_quantile(0.99, sum by (le) (rate(sandberth_placement_seconds_bucket[10m]))) > 0.025
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: Placement decisions are slow.
        description: One decision in a hundred takes more than {{ $value | humanizeDuration }}.
        runbook_url: docs/runbook.md#sandberthplacementslow
    - alert: SandberthStartSlow
      expr: histogram_quantile(0.95, sum by (le) (rate(sandberth_start_seconds_bucket[15m]))) > 60
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: Sandboxes start slowly.
        description: One Sandbox in twenty takes more than {{ $value | humanizeDuration }} from its creation to Running.
        runbook_url: docs/runbook.md#sandberthstartslow
    - alert: SandberthPodsLost
      expr: sum(increase(sandberth_attempts_ended_total{reason="PodLost"}[15m])) > 20
      labels: {severity: warning}
      annotations:
        summary: Many Pods of Sandboxes are lost.
        description: "{{ $value | humanize }} Pods were evicted, deleted or lost with their node within 15 minutes."
        runbook_url: docs/runbook.md#sandberthpodslost
    - alert: SandberthImbalance
      expr: |-
        max(sandberth_imbalance_cv) > 0.5 and sum(max by (node) (sandberth_node_sandboxes)) > 10 * sum(max by (state) (sandberth_nodes))
          unless on () sandberth_flag{key="best-of-k-target-load", value!="0"}
      for: 30m
      labels: {severity: info}
      annotations:
        summary: The load is spread unevenly.
        description: The nodes' share of held CPU has a coefficient of variation of {{ $value | humanize }}.
        runbook_url: docs/runbook.md#sandberthimbalance
  - name: sandberth.nodes
    rules:
    - alert: SandberthNodeUnreachable
      expr: max by (node) (sandberth_node_sandboxes) > 0 and max by (node) (sandberth_node_ready) == 0
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: Node {{ $labels.node }} is not ready, and has Sandboxes.
        description: "{{ $value }} Sandboxes are unreachable, and get no new Pods until the node is declared dead."
        runbook_url: docs/runbook.md#sandberthnodeunreachable
    - alert: SandberthReportsStale
      expr: |-
        sum(max by (freshness) (sandberth_node_reports{freshness=~"Stale|NoReport"}))
          / sum(max by (freshness) (sandberth_node_reports)) > 0.1
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: Many nodes do not report.
        description: "{{ $value | humanizePercentage }} of the nodes have a stale report or none; they are fallback nodes, and their load is estimated."
        runbook_url: docs/runbook.md#sandberthreportsstale
    - alert: SandberthCpuSaturated
      expr: count(max by (node) (avg_over_time(sandberth_node_cpu_saturated[10m])) > 0.75) > 0
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: Sandboxes may be slowed by a lack of CPU.
        description: "{{ $value }} overcommitted nodes stay busy. Set resources.minCpu on busy Sandboxes that do not reserve their CPU (docs/sizing.md), or add nodes."
        runbook_url: docs/runbook.md#sandberthcpusaturated
    - alert: SandberthZombies
      expr: max(sandberth_zombies) > 0
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: Nodes still run Sandboxes whose Pods are gone.
        description: "{{ $value }} Sandboxes were force-deleted and still run; only node reports show them."
        runbook_url: docs/runbook.md#sandberthzombies
    - alert: SandberthLedgerDrift
      expr: |-
        max(sandberth_ledger_drift_cpu_cores{view="metrics"})
          / sum(max by (node) (sandberth_node_reconciled_cpu_cores)) > 0.25
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: Node reports differ from the operator's accounting.
        description: The reports differ from the Pods by {{ $value | humanizePercentage }} of the CPU that is held.
        runbook_url: docs/runbook.md#sandberthledgerdrift
    - alert: SandberthFlagInvalid
      expr: max by (kind) (sandberth_flag_values_wrong) > 0
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: The ConfigMap sandberth-flags has values that are ignored ({{ $labels.kind }}).
        description: "{{ $value }} keys. A flag with an invalid value keeps its last good one; unknown keys are ignored."
        runbook_url: docs/runbook.md#sandberthflaginvalid
  - name: sandberth.api
    rules:
    - alert: SandberthApiErrors
      # Rejected Pod creates are excluded, because a namespace's quota or policy causes them.
      expr: |-
        sum(
          rate(sandberth_api_requests_total{code=~"5..|429|401|403|none"}[5m])
            unless rate(sandberth_api_requests_total{code="403",verb="create",resource="pods"}[5m])
        ) / sum(rate(sandberth_api_requests_total[5m])) > 0.05
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: The API server rejects or fails the operator's requests.
        description: "{{ $value | humanizePercentage }} of the requests got no response, or 401, 403, 429 or 5xx; rejected Pod creates are excluded."
        runbook_url: docs/runbook.md#sandberthapierrors
    - alert: SandberthRetries
      expr: sum by (of, failure) (rate(sandberth_retries_total[10m])) > 1
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: The operator retries constantly ({{ $labels.of }}, {{ $labels.failure }}).
        description: "{{ $value | humanize }} times a second."
        runbook_url: docs/runbook.md#sandberthretries
