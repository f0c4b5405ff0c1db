{{/*
Returns the objects of one file under files/ as a YAML list. kustomize reads the same file.

They are in the namespace of the release and carry Helm's labels. Arguments: the root and the path.
*/}}
{{- define "sandberth.objects" -}}
{{- $root := index . 0 -}}
{{- $path := index . 1 -}}
{{- $text := $root.Files.Get $path | replace "\r\n" "\n" | replace "sandberth-system" $root.Release.Namespace -}}
{{- if not $text -}}
{{- fail (printf "%s is missing. The folders in files/ are symbolic links, which this checkout seems to lack: clone it with `git clone -c core.symlinks=true` (on Windows in Developer Mode, or in WSL), or install the chart's package" $path) -}}
{{- end -}}
{{- $labels := include "sandberth.labels" $root | fromYaml -}}
{{- $objects := list -}}
{{- range regexSplit "(?m)^---$" $text -1 -}}
{{- $object := fromYaml . -}}
{{- if $object.kind -}}
{{- $_ := set $object.metadata "labels" (merge (default dict $object.metadata.labels) $labels) -}}
{{- $objects = append $objects $object -}}
{{- else if $object.Error -}}
{{- fail $object.Error -}}
{{- end -}}
{{- end -}}
{{- toYaml $objects -}}
{{- end -}}

{{- define "sandberth.labels" -}}
app.kubernetes.io/part-of: sandberth
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "sandberth.image" -}}
{{- with .Values.image -}}
{{- if .digest -}}
{{ .repository }}@{{ .digest }}
{{- else -}}
{{ .repository }}:{{ .tag | default $.Chart.AppVersion }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Applies the user's values to a Deployment or DaemonSet in place, without output.
Arguments: the root, the object, its values, and its command-line options.
*/}}
{{- define "sandberth.program" -}}
{{- $root := index . 0 -}}
{{- $template := (index . 1).spec.template -}}
{{- $values := index . 2 -}}
{{- $options := index . 3 -}}
{{- $pod := $template.spec -}}
{{- $container := first $pod.containers -}}
{{- $_ := set $container "image" (include "sandberth.image" $root) -}}
{{- with $root.Values.image.pullPolicy -}}{{- $_ := set $container "imagePullPolicy" . -}}{{- end -}}
{{- with $root.Values.image.pullSecrets -}}{{- $_ := set $pod "imagePullSecrets" . -}}{{- end -}}
{{- range $name, $value := $options -}}
{{- if not (or (kindIs "invalid" $value) (eq (toString $value) "")) -}}
{{- $_ := set $container "args" (append $container.args (printf "--%s=%v" $name $value)) -}}
{{- end -}}
{{- end -}}
{{- $_ := set $container "args" (concat $container.args (default list $values.extraArgs)) -}}
{{- with $values.extraEnv -}}{{- $_ := set $container "env" (concat (default list $container.env) .) -}}{{- end -}}
{{- $_ := set $container "resources" (default dict $values.resources) -}}
{{- range list "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName" -}}
{{- if index $values . -}}{{- $_ := set $pod . (index $values .) -}}{{- else -}}{{- $_ := unset $pod . -}}{{- end -}}
{{- end -}}
{{- with $values.podAnnotations -}}{{- $_ := set $template.metadata "annotations" . -}}{{- end -}}
{{- with $values.podLabels -}}{{- $_ := set $template.metadata "labels" (merge $template.metadata.labels .) -}}{{- end -}}
{{- end -}}
