{{- $storage := .Values.storage }}
{{- $namespace := .Release.Namespace }}

{{- /*
Refuses an upgrade that would strand a node's data. It renders nothing. `helm template` finds no objects to compare with, so the pods
make the same checks in plan/successor.rs. The truth is with the pods that have data, because the DaemonSet may already be wrong.
*/}}
{{- $running := and .Release.IsUpgrade (lookup "apps/v1" "DaemonSet" $namespace (print .Release.Name "-storage")) }}
{{- if $running }}
  {{- $members := dict }}
  {{- range dig "data" "hosts" "{}" (lookup "v1" "ConfigMap" $namespace (print .Release.Name "-state")) | fromJson }}
    {{- $_ := set $members .node true }}
  {{- end }}
  {{- $labels := include "pstorage.labels" (list . "storage") | fromYaml }}
  {{- range $pod := (lookup "v1" "Pod" $namespace "").items }}
    {{- $own := pick ($pod.metadata.labels | default dict) "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component" }}
    {{- $report := dig "metadata" "annotations" "pstorage/report" "{}" $pod | fromJson }}
    {{- $name := $pod.spec.nodeName }}
    {{- $node := and (deepEqual $own $labels) $report.cluster_id (lookup "v1" "Node" "" $name) }}
    {{- if and $node (ne (dig "metadata" "annotations" "pstorage/stop-servers" "" $node | lower) "true") }}
      {{- $container := dict }}
      {{- range $pod.spec.containers }}{{ if eq .name "storage" }}{{ $container = . }}{{ end }}{{ end }}

      {{- range $container.env }}
        {{- if and (eq .name "PSTORAGE_NAME") (ne .value (include "pstorage.cluster" $)) }}
          {{- include "pstorage.refuse" (printf "`cluster` cannot change. Set it to `%s`" .value) }}
        {{- end }}
      {{- end }}
      {{- range $pod.spec.volumes }}
        {{- if and (eq .name "data") (ne (clean .hostPath.path) (include "pstorage.dataDir" $ | clean)) }}
          {{- include "pstorage.refuse" (printf "`storage.dataDir` cannot change, because node %s has its data there. Set it to `%s`" $name .hostPath.path) }}
        {{- end }}
      {{- end }}
      {{- with $report.mds }}
        {{- $port := last . | splitList ":" | last }}
        {{- if ne (atoi $port) (int $storage.port) }}
          {{- include "pstorage.refuse" (printf "`storage.port` cannot change. Set it to %s" $port) }}
        {{- end }}
      {{- end }}

      {{- $isMember := hasKey $members $name }}
      {{- range $pod.status.conditions }}{{ $isMember = or $isMember (and (eq .type "Ready") (eq .status "True")) }}{{ end }}
      {{- if $isMember }}
        {{- with include "pstorage.newExclusion" (list $node $running.spec.template.spec $storage) }}
          {{- include "pstorage.refuse" (printf "`storage.%s` would stop the servers of node %s, which stores data. Correct that value or the node's labels, or first move the data away with `pstorage host remove %s`" . $name $name) }}
        {{- end }}

        {{- $used := $report.disks }}
        {{- if kindIs "invalid" $used }}
          {{- /* A pod of release 0.4 does not report its disks, so all that it was given count. */}}
          {{- $common := list }}
          {{- $used = list }}
          {{- $start := printf "--node-disk=%s=" $name }}
          {{- range $container.args }}
            {{- if hasPrefix "--disk=" . }}{{ $common = append $common (trimPrefix "--disk=" .) }}{{ end }}
            {{- if hasPrefix $start . }}{{ $used = append $used (trimPrefix $start .) }}{{ end }}
          {{- end }}
          {{- $used = $used | default $common }}
        {{- end }}
        {{- range get ($storage.nodeDisks | default dict) $name | default $storage.disks }}
          {{- $used = without $used (clean .) }}
        {{- end }}
        {{- with $used }}
          {{- include "pstorage.refuse" (printf "node %s uses the disk %s. Keep it in `storage.disks` or `storage.nodeDisks` until `pstorage disk remove` has emptied it" $name (first .)) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}

{{- with .Values.dashboard }}
  {{- if and .enabled .requireLogin (not .tlsSecret) (not (.ingress).enabled) }}
    {{- fail "`dashboard.requireLogin` needs TLS; set `dashboard.tlsSecret` or `dashboard.ingress`" }}
  {{- end }}
{{- end }}
