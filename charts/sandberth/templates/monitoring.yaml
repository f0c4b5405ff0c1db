{{- if .Values.serviceMonitor.enabled }}
{{- range $path := list "files/monitoring/service.yaml" "files/monitoring/servicemonitor.yaml" }}
{{- range include "sandberth.objects" (list $ $path) | fromYamlArray }}
{{- if eq .kind "ServiceMonitor" }}
{{- range .spec.endpoints }}{{- $_ := set . "interval" $.Values.serviceMonitor.interval }}{{- end }}
{{- $_ := set .metadata "labels" (merge .metadata.labels $.Values.serviceMonitor.labels) }}
{{- end }}
---
{{ toYaml . }}
{{- end }}
{{- end }}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
{{- range include "sandberth.objects" (list . "files/monitoring/prometheusrule.yaml") | fromYamlArray }}
{{- $_ := set .metadata "labels" (merge .metadata.labels $.Values.prometheusRule.labels) }}
---
{{ toYaml . }}
{{- end }}
{{- end }}
{{- if .Values.grafanaDashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: sandberth-dashboard
  namespace: {{ .Release.Namespace }}
  labels: {{ merge (include "sandberth.labels" . | fromYaml) .Values.grafanaDashboard.labels | toYaml | nindent 4 }}
  {{- with .Values.grafanaDashboard.annotations }}
  annotations: {{ toYaml . | nindent 4 }}
  {{- end }}
data:
  sandberth.json: {{ .Files.Get "files/monitoring/dashboard.json" | replace "\r\n" "\n" | replace "sandberth-system" .Release.Namespace | toJson }}
{{- end }}
