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
{{- end }}
{{- $restore := deepCopy ($backups.restore | default dict) }}
{{- if $restore.enabled }}
  {{- if and (not $restore.target) (eq (len $targets) 1) }}
    {{- $_ := set $restore "target" (keys $targets | first) }}
  {{- else if not (hasKey $targets ($restore.target | default "")) }}
    {{- fail "`backups.restore.target` must name one of `backups.targets`, unless that has exactly one" }}
  {{- end }}
{{- end -}}
# The operator reads this through the API, so a change replaces no storage pod.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "pstorage.metadata" (list . "backups") | nindent 2 }}
data:
  backups: {{ dict "targets" $targets "schedules" $schedules "restore" $restore | toJson | quote }}
