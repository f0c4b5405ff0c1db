{{- if and (.Values.scheduler).ceilings (not .Values.scheduler.enabled) }}
{{- fail "scheduler.ceilings needs the scheduler: set scheduler.enabled=true too, or scheduler.ceilings=false" }}
{{- end }}
{{- if (.Values.scheduler).enabled }}
{{- $values := .Values.scheduler }}
{{- $kube := $values.kubeScheduler }}
{{- if not $kube }}
{{- fail "scheduler.kubeScheduler is missing: upgrade with --reset-then-reuse-values instead of --reuse-values" }}
{{- end }}
{{- if has (toString $values.dashboardPort) (list "8080" "8888" "10259") }}
{{- fail "scheduler.dashboardPort: the Pod already uses 8080, 8888 and 10259; take another, such as 8090" }}
{{- end }}
{{- $options := dict "dashboard-port" $values.dashboardPort }}
{{- if ne .Release.Namespace "sandberth-system" }}{{- $_ := set $options "namespace" .Release.Namespace }}{{- end }}
{{- /* No official image has a provider's suffix, such as -eks-1234. */}}
{{- $server := semver .Capabilities.KubeVersion.Version }}
{{- $tag := $kube.tag | default (printf "v%d.%d.%d" $server.Major $server.Minor $server.Patch) }}
{{- range $path, $_ := .Files.Glob "files/scheduler/*.yaml" }}
{{- range include "sandberth.objects" (list $ $path) | fromYamlArray }}
{{- if eq .kind "Deployment" }}
{{- $_ := set .spec "replicas" (int $values.replicas) }}
{{- if $values.ceilings }}
{{- $containers := .spec.template.spec.containers }}
{{- $_ := set (first $containers) "args" (list "scores" "--ceilings") }}
{{- $_ := set (last $containers) "command" (list "kube-scheduler" "--config=/etc/sandberth/config-ceilings.yaml") }}
{{- end }}
{{- include "sandberth.program" (list $ . $values $options) }}
{{- $container := last .spec.template.spec.containers }}
{{- $_ := set $container "image" (printf "%s:%s" $kube.repository $tag) }}
{{- $_ := set $container "resources" (default dict $kube.resources) }}
{{- $_ := unset $container.securityContext "runAsUser" }}
{{- with $kube.runAsUser }}{{- $_ := set $container.securityContext "runAsUser" (int64 .) }}{{- end }}
{{- end }}
---
{{ toYaml . }}
{{- end }}
{{- end }}
{{- end }}
