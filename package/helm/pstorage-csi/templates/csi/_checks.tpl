{{/*
Takes a node, and an object with the fields nodeSelector, affinity and tolerations. Returns the name of the field that keeps a
DaemonSet's pod off that node, or nothing. The storage pods have the same rules in plan/placement.rs.
*/}}
{{- define "pstorage.exclusion" -}}
{{- $node := first . }}
{{- $placement := last . }}
{{- $labels := $node.metadata.labels | default dict }}
{{- $field := "" }}
{{- range $taint := dig "spec" "taints" list $node }}
  {{- $passes := or (eq $taint.effect "PreferNoSchedule") (hasPrefix "node.kubernetes.io/" $taint.key) }}
  {{- range $placement.tolerations }}
    {{- $hasKey := or (not .key) (eq .key $taint.key) }}
    {{- $hasEffect := or (not .effect) (eq .effect $taint.effect) }}
    {{- $hasValue := or (eq (.operator | default "") "Exists") (eq (.value | default "") ($taint.value | default "")) }}
    {{- $passes = or $passes (and $hasKey $hasEffect $hasValue) }}
  {{- end }}
  {{- if not $passes }}{{ $field = "tolerations" }}{{ end }}
{{- end }}
{{- with dig "nodeAffinity" "requiredDuringSchedulingIgnoredDuringExecution" dict ($placement.affinity | default dict) }}
  {{- $hasMatch := false }}
  {{- range .nodeSelectorTerms }}
    {{- $matches := or .matchExpressions .matchFields }}
    {{- range .matchExpressions }}
      {{- $matches = and $matches (include "pstorage.meetsRequirement" (list $labels .)) }}
    {{- end }}
    {{- range .matchFields }}
      {{- $matches = and $matches (include "pstorage.meetsRequirement" (list (dict "metadata.name" $node.metadata.name) .)) }}
    {{- end }}
    {{- $hasMatch = or $hasMatch $matches }}
  {{- end }}
  {{- if not $hasMatch }}{{ $field = "affinity" }}{{ end }}
{{- end }}
{{- range $key, $value := $placement.nodeSelector }}
  {{- if not (and (hasKey $labels $key) (eq (get $labels $key) (toString $value))) }}{{ $field = "nodeSelector" }}{{ end }}
{{- end }}
{{- $field }}
{{- end }}

{{/* Takes a node's labels, and one requirement of a node affinity. */}}
{{- define "pstorage.meetsRequirement" -}}
{{- $rule := last . }}
{{- $exists := hasKey (first .) $rule.key }}
{{- $value := get (first .) $rule.key }}
{{- $values := $rule.values | default list }}
{{- $isListed := and $exists (has $value $values) }}
{{- $isNumber := regexMatch `^-?\d+$` $value }}
{{- $difference := sub (atoi $value) (first $values | default "0" | toString | atoi) }}
{{- $results := dict "In" $isListed "NotIn" (not $isListed) "Exists" $exists "DoesNotExist" (not $exists) }}
{{- $_ := set $results "Gt" (and $isNumber (gt $difference 0)) }}
{{- $_ := set $results "Lt" (and $isNumber (lt $difference 0)) }}
{{- if get $results $rule.operator }}true{{ end }}
{{- end }}

{{/* Takes a node, the running placement and the new one. Returns the field through which the upgrade would remove the node's pod. */}}
{{- define "pstorage.newExclusion" -}}
{{- $after := include "pstorage.exclusion" (list (first .) (last .)) }}
{{- if ne $after (include "pstorage.exclusion" (list (first .) (index . 1))) }}{{ $after }}{{ end }}
{{- end }}

{{/* Takes a container and the start of an argument, and returns the rest of that argument. */}}
{{- define "pstorage.argument" -}}
{{- $start := last . }}
{{- range (first .).args }}{{ if hasPrefix $start . }}{{ trimPrefix $start . }}{{ end }}{{ end }}
{{- end }}

{{- define "pstorage.refuse" -}}
{{- fail (printf "the upgrade was refused, and nothing has changed: %s. Note that `helm upgrade --set` resets all other values, unless you add --reset-then-reuse-values" .) }}
{{- end }}

{{/* Returns a duration, which the schema has accepted, in whole seconds. */}}
{{- define "pstorage.seconds" -}}
{{- $total := 0.0 }}
{{- range regexFindAll `[0-9.]+ *[a-z]*` (toString . | lower) -1 }}
  {{- $unit := regexFind `[a-z]+` . }}
  {{- $factor := get (dict "m" 60 "h" 3600 "d" 86400 "w" 604800) (trunc 1 $unit) | default 1 }}
  {{- if regexMatch `^(ms|mil)` $unit }}{{ $factor = 0.001 }}{{ end }}
  {{- $total = addf $total (mulf (regexFind `[0-9.]+` .) $factor) }}
{{- end }}
{{- int64 $total }}
{{- end }}
