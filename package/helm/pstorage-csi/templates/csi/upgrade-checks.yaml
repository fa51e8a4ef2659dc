{{- if and .Values.failover (lt (include "pstorage.seconds" .Values.failover | atoi) 15) }}
  {{- fail "`failover` must be at least 15s, because a kubelet reports every 10s; an empty value disables it" }}
{{- end }}

{{- /* Refuses an upgrade that would cut the claims off. It renders nothing, and `helm template` finds no objects to compare with. */}}
{{- $running := and .Release.IsUpgrade (lookup "apps/v1" "DaemonSet" .Release.Namespace (print .Release.Name "-node")) }}
{{- if $running }}
  {{- $spec := $running.spec.template.spec }}
  {{- $plugin := first $spec.containers }}
  {{- $driver := include "pstorage.argument" (list $plugin "--driver-name=") | default "csi.pstorage" }}
  {{- $prefix := include "pstorage.argument" (list $plugin "--prefix=") }}
  {{- $volumes := dict }}
  {{- range $spec.volumes }}{{ $_ := set $volumes .name . }}{{ end }}

  {{- $before := dict "driverName" $driver "prefix" $prefix "cluster" (include "pstorage.argument" (list $plugin "--cluster=")) }}
  {{- $after := dict "driverName" (include "pstorage.driverName" .) "prefix" .Values.prefix "cluster" (include "pstorage.cluster" .) }}
  {{- if .Values.storage }}
    {{- /* The storage pods know the cluster's name better. */}}
    {{- $_ := unset $before "cluster" }}
  {{- end }}
  {{- range $volume := (lookup "v1" "PersistentVolume" "" "").items }}
    {{- $handle := dig "spec" "csi" "volumeHandle" "" $volume }}
    {{- if and (eq (dig "spec" "csi" "driver" "" $volume) $driver) (hasPrefix (print $prefix "-") (base $handle)) }}
      {{- range $name, $old := $before }}
        {{- if ne $old (get $after $name) }}
          {{- include "pstorage.refuse" (printf "`%s` cannot change while there are claims, such as that of %s. Set it to `%s`" $name $volume.metadata.name $old) }}
        {{- end }}
      {{- end }}
      {{- if and (hasPrefix "/" $handle) (not $.Values.directories) }}
        {{- include "pstorage.refuse" (printf "the PersistentVolume %s needs `directories`. Set it to true" $volume.metadata.name) }}
      {{- end }}
      {{- if and $volumes.key (not (include "pstorage.secret" $)) }}
        {{- include "pstorage.refuse" "the driver would lose its keys. Set `key` or `existingSecret`" }}
      {{- end }}
    {{- end }}
  {{- end }}

  {{- /* A directory with which a plug-in cannot start may be corrected. */}}
  {{- $isWorking := eq (int $running.status.numberReady) (int $running.status.desiredNumberScheduled) }}
  {{- $kubelet := $volumes.kubelet.hostPath.path }}
  {{- range (lookup "storage.k8s.io/v1" "VolumeAttachment" "" "").items }}
    {{- $node := and (eq .spec.attacher $driver) (lookup "v1" "Node" "" .spec.nodeName) }}
    {{- if $node }}
      {{- if and $isWorking (ne (clean $kubelet) (clean $.Values.node.kubeletDir)) }}
        {{- include "pstorage.refuse" (printf "`node.kubeletDir` cannot change while node %s uses a claim. Set it to `%s`" .spec.nodeName $kubelet) }}
      {{- end }}
      {{- with include "pstorage.newExclusion" (list $node $spec $.Values.node) }}
        {{- include "pstorage.refuse" (printf "`node.%s` would remove the plug-in from node %s, which uses a claim. Drain that node first" . $node.metadata.name) }}
      {{- end }}
    {{- end }}
  {{- end }}

  {{- $oldSecret := dig "encryption-keys" "secret" "secretName" "" $volumes }}
  {{- $newSecret := include "pstorage.encryptionSecret" . }}
  {{- if and $oldSecret (ne $oldSecret $newSecret) }}
    {{- $kept := dict }}
    {{- with $newSecret }}{{ $kept = (lookup "v1" "Secret" $.Release.Namespace .).data | default dict }}{{ end }}
    {{- range $name, $key := (lookup "v1" "Secret" .Release.Namespace $oldSecret).data }}
      {{- if ne $key (get $kept $name) }}
        {{- include "pstorage.refuse" (printf "claims may need the key `%s` of the Secret %s. Set `encryptionSecret` to that Secret, or copy the key to the new one" $name $oldSecret) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
