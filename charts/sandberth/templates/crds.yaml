{{- /* The CRDs are templates, because helm upgrade ignores the folder crds/. */ -}}
{{- if .Values.crds.enabled }}
{{- range $path, $_ := .Files.Glob "files/crds/*.yaml" }}
{{- range include "sandberth.objects" (list $ $path) | fromYamlArray }}
{{- if $.Values.crds.keep }}
{{- $_ := set .metadata "annotations" (merge (dict "helm.sh/resource-policy" "keep") (default dict .metadata.annotations)) }}
{{- end }}
---
{{ toYaml . }}
{{- end }}
{{- end }}
{{- end }}
