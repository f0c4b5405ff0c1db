{{- if (.Values.gateway).enabled }}
{{- $values := .Values.gateway }}
{{- if not (hasKey $values "replicas") }}
{{- fail "gateway.replicas is missing: upgrade with --reset-then-reuse-values instead of --reuse-values" }}
{{- end }}
{{- if (($values.resources).limits).cpu }}
{{- fail "gateway.resources.limits.cpu: remove it, because one Sandbox could stall all others on a throttled gateway" }}
{{- end }}
{{- $arguments := list }}
{{- /* After --reuse-values from an older chart the value is missing, and its default applies. */}}
{{- if not (dig "logHosts" true $values) }}
{{- $arguments = append $arguments "--no-log-hosts" }}
{{- end }}
{{- $ports := list }}
{{- range $values.endpoints }}
{{- $isWellFormed := regexMatch "^([A-Za-z0-9_-]{1,63}\\.)+[A-Za-z][A-Za-z0-9-]{0,62}\\.?:[1-9][0-9]{0,4}$" . }}
{{- $port := splitList ":" . | last | atoi }}
{{- if or (not $isWellFormed) (gt $port 65535) }}
{{- fail (printf "gateway.endpoints: %q is not a full host name with a port; write it like vllm.models.svc.cluster.local:8000" .) }}
{{- end }}
{{- if eq $port 8481 }}
{{- fail (printf "gateway.endpoints: %q has the port of the gateway's probes and metrics; serve it on another" .) }}
{{- end }}
{{- $arguments = append $arguments (print "--endpoint=" .) }}
{{- $ports = append $ports $port }}
{{- end }}
{{- $ports = without (uniq $ports) 80 443 }}
{{- $options := dict "blocked-ranges" (join "," (default list .Values.operator.blockedRanges)) }}
{{- range $path, $_ := .Files.Glob "files/gateway/*.yaml" }}
{{- range $object := include "sandberth.objects" (list $ $path) | fromYamlArray }}
{{- $spec := $object.spec }}
{{- if eq .kind "Deployment" }}
{{- $_ := set $spec "replicas" (int $values.replicas) }}
{{- $container := first $spec.template.spec.containers }}
{{- $_ := set $container "args" (concat $container.args $arguments) }}
{{- include "sandberth.program" (list $ . $values $options) }}
{{- else if and (eq .kind "Service") (eq .metadata.name "sandberth-gateway") }}
{{- range $ports }}
{{- $_ := set $spec "ports" (append $spec.ports (dict "name" (print "endpoint-" .) "protocol" "TCP" "port" .)) }}
{{- end }}
{{- else if eq .kind "NetworkPolicy" }}
{{- $relayed := first $spec.ingress }}
{{- range $ports }}
{{- $_ := set $relayed "ports" (append $relayed.ports (dict "protocol" "TCP" "port" .)) }}
{{- end }}
{{- if and $.Values.networkPolicy.enabled $.Values.networkPolicy.from }}
{{- /* A peer such as {namespaceSelector: {}} would let Sandboxes read the metrics, so each selector leaves them out. */}}
{{- $scraped := last $spec.ingress }}
{{- $noSandboxes := (first $scraped.from).podSelector.matchExpressions }}
{{- $peers := deepCopy $.Values.networkPolicy.from }}
{{- range $peer := $peers }}
{{- if not $peer.ipBlock }}
{{- $selector := default dict $peer.podSelector }}
{{- $_ := set $selector "matchExpressions" (concat (default list $selector.matchExpressions) $noSandboxes) }}
{{- $_ := set $peer "podSelector" $selector }}
{{- end }}
{{- end }}
{{- $_ := set $scraped "from" $peers }}
{{- end }}
{{- end }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
{{- end }}
