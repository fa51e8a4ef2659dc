{{- $backups := .Values.backups | default dict }}
{{- $targets := $backups.targets | default dict }}
{{- $schedules := dict }}
{{- range $name, $schedule := $backups.schedules }}
  {{- $schedule = deepCopy $schedule }}
  {{- if and (not $schedule.target) (eq (len $targets) 1) }}
    {{- $_ := set $schedule "target" (keys $targets | first) }}
  {{- else if not $schedule.target }}
    {{- fail (printf "`backups.schedules.%s` needs a `target`, unless `backups.targets` has exactly one" $name) }}
  {{- end }}
  {{- range $option := list "keep" "keepWithin" "readBack" }}
    {{- if hasKey $schedule $option }}{{ $_ := set $schedule $option (get $schedule $option | toString) }}{{ end }}
  {{- end }}
  {{- $_ := set $schedules $name $schedule }}
{{- end -}}
# The operator reads this through the API, so a change replaces no storage pod.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "pstorage.metadata" (list . "backups") | nindent 2 }}
data:
  backups: {{ dict "targets" $targets "schedules" $schedules | toJson | quote }}
