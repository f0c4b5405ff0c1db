{{- $values := .Values.operator }}
{{- $isAlone := has (toString $values.leaseDuration) (list "0" "0s") }}
{{- if and (gt (int $values.replicas) 1) $isAlone }}
{{- fail "operator.leaseDuration: without an election (0) two operators would place at once: set operator.replicas to 1" }}
{{- end }}
{{- if eq (toString $values.dashboardPort) "8080" }}
{{- fail "operator.dashboardPort: 8080 is the port of probes and metrics; take another, such as 8090" }}
{{- end }}
{{- $options := dict
      "lease-duration" $values.leaseDuration
      "concurrency" $values.concurrency
      "scheduler-after" $values.schedulerAfter
      "unschedulable-after" $values.unschedulableAfter
      "run-as" $values.runAs
      "network" $values.network
      "blocked-ranges" (join "," (default list $values.blockedRanges))
      "network-check-image" $values.networkCheckImage
      "network-check-pull-policy" $values.networkCheckPullPolicy
      "log-format" $values.logFormat
      "dashboard-port" $values.dashboardPort }}
{{- if ne .Release.Namespace "sandberth-system" }}{{- $_ := set $options "namespace" .Release.Namespace }}{{- end }}
{{- range include "sandberth.objects" (list . "files/base/operator.yaml") | fromYamlArray }}
{{- if eq .kind "Deployment" }}
{{- $container := first .spec.template.spec.containers }}
{{- if $values.allowInternet }}
{{- $_ := set $container "args" (append $container.args "--allow-internet") }}
{{- end }}
{{- if $values.trustNetworkPolicies }}
{{- $_ := set $container "args" (append $container.args "--trust-network-policies") }}
{{- end }}
{{- $_ := set .spec "replicas" (int $values.replicas) }}
{{- if $isAlone }}{{- $_ := set .spec "strategy" (dict "type" "Recreate") }}{{- end }}
{{- $env := list }}
{{- if ($.Values.scheduler).enabled }}
{{- $env = append $env (dict "name" "SANDBERTH_SCHEDULER_NAME" "value" "sandberth") }}
{{- end }}
{{- /* An option overrides this variable. In extraEnv it must replace it, because server-side apply rejects duplicates. */}}
{{- $isPreset := ($.Values.nodeAutoscaler).enabled }}
{{- range $values.extraEnv }}{{- if eq .name "SANDBERTH_SCHEDULER_AFTER" }}{{- $isPreset = false }}{{- end }}{{- end }}
{{- if $isPreset }}{{- $env = append $env (dict "name" "SANDBERTH_SCHEDULER_AFTER" "value" "1") }}{{- end }}
{{- if $env }}{{- $_ := set (first .spec.template.spec.containers) "env" $env }}{{- end }}
{{- include "sandberth.program" (list $ . $values $options) }}
{{- end }}
{{- if eq .kind "PodDisruptionBudget" }}{{- $_ := set .spec "maxUnavailable" $values.podDisruptionBudget.maxUnavailable }}{{- end }}
{{- if or (ne .kind "PodDisruptionBudget") $values.podDisruptionBudget.enabled }}
---
{{ toYaml . }}
{{- end }}
{{- end }}
