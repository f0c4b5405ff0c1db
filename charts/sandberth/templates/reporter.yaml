{{- $values := .Values.reporter }}
{{- $options := dict "interval" $values.interval "usage" $values.usage }}
{{- if eq $values.source "kubelet" }}
{{- $_ := set $options "kubelet-port" $values.kubelet.port }}
{{- range include "sandberth.objects" (list . "files/base/reporter.yaml") | fromYamlArray }}
{{- $pod := .spec.template.spec }}
{{- $container := first $pod.containers }}
{{- /* As the components kubelet-certificate and kubelet-insecure-tls do. */}}
{{- if eq $values.kubelet.tls "certificate" }}
{{- /* Without this the DaemonSet's Pods would be rejected, and only its status would say why. */}}
{{- $namespace := lookup "v1" "Namespace" "" $.Release.Namespace }}
{{- $level := get (($namespace.metadata).labels | default dict) "pod-security.kubernetes.io/enforce" }}
{{- if has $level (list "baseline" "restricted") }}
{{- fail (printf "reporter.kubelet.tls: certificate mounts a file of the node, which namespace %s does not admit: kubectl label namespace %s pod-security.kubernetes.io/enforce=privileged --overwrite" $.Release.Namespace $.Release.Namespace) }}
{{- end }}
{{- $target := "/kubelet/kubelet.crt" }}
{{- $_ := set $container "env" (concat (list
      (dict "name" "SANDBERTH_KUBELET_CA" "value" $target)
      (dict "name" "SANDBERTH_KUBELET_SERVER_NAME" "valueFrom" (dict "fieldRef" (dict "fieldPath" "spec.nodeName")))) $container.env) }}
{{- $_ := set $container "volumeMounts" (prepend $container.volumeMounts (dict "name" "kubelet-certificate" "mountPath" $target "readOnly" true)) }}
{{- $_ := set $pod "volumes" (prepend $pod.volumes (dict "name" "kubelet-certificate" "hostPath" (dict "path" $values.kubelet.certificatePath "type" "File"))) }}
{{- else if eq $values.kubelet.tls "insecure" }}
{{- $_ := set $container "env" (prepend $container.env (dict "name" "SANDBERTH_KUBELET_INSECURE_TLS" "value" "true")) }}
{{- end }}
{{- include "sandberth.program" (list $ . $values.kubelet $options) }}
---
{{ toYaml . }}
{{- end }}
{{- else }}
{{- $_ := set $options "phase" $values.api.phase }}
{{- range $path := list "files/api-reporter/rbac.yaml" "files/api-reporter/deployment.yaml" }}
{{- range include "sandberth.objects" (list $ $path) | fromYamlArray }}
{{- if eq .kind "Deployment" }}{{- include "sandberth.program" (list $ . $values.api $options) }}{{- end }}
---
{{ toYaml . }}
{{- end }}
{{- end }}
{{- end }}
