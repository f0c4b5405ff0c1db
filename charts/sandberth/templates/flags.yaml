{{- /*
Rendered even without flags: Helm deletes an object that a chart no longer has, here with the flags that users have set.
Unlike kubectl apply, an upgrade with Helm keeps their keys.
*/ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: sandberth-flags
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "sandberth.labels" . | nindent 4 }}
{{- with .Values.flags }}
data:
  {{- range $key, $value := . }}
  {{ $key }}: {{ kindIs "float64" $value | ternary (int64 $value) $value | toString | quote }}
  {{- end }}
{{- end }}
