# Prometheus alert rules for the metrics of `pstorage web`.
#
# Every rule aggregates by cluster, so several hosts may export the same cluster. `pstorage status` says what to do.
# The annotation `runbook` names the page of the installed manual that has the steps.
groups:
  - name: pstorage
    rules:
      - alert: PstorageMetricsMissing
        expr: max by (cluster) (max_over_time(pstorage_up[1d])) unless max by (cluster) (pstorage_up)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }} is no longer monitored."
          description: "Check that `pstorage web` runs, and that Prometheus can reach it."
          runbook: /usr/share/doc/pstorage/guide/monitoring.md

      - alert: PstorageClusterUnreachable
        expr: max by (cluster) (pstorage_up) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "No metadata server of cluster {{ $labels.cluster }} responds."
          description: "Start the metadata servers, or check the network to them."
          runbook: /usr/share/doc/pstorage/runbooks/lost-quorum.md

      - alert: PstorageQuorumLost
        expr: max by (cluster) (pstorage_leader) == 0 and max by (cluster) (pstorage_up) == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no leader, so all operations wait."
          description: "Start the metadata servers that `pstorage status` lists."
          runbook: /usr/share/doc/pstorage/runbooks/lost-quorum.md

      - alert: PstorageSiteAtRisk
        expr: min by (cluster, site) (pstorage_site_loss_survived) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }} would not survive the loss of site {{ $labels.site }}."
          description: "`pstorage status` gives the reason."
          runbook: /usr/share/doc/pstorage/guide/sites.md

      - alert: PstorageDataLost
        expr: max by (cluster) (pstorage_warning{code=~"lost|lost-chunks|quarantined"})
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.cluster }} has data without an intact replica."
          description: "`pstorage metadata lost` and `pstorage event list` show what is affected."
          runbook: /usr/share/doc/pstorage/guide/disaster-recovery.md

      - alert: PstorageDataUnavailable
        expr: max by (cluster) (pstorage_chunks{state="blocked"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} chunks of cluster {{ $labels.cluster }} cannot be written."
          description: "Start the chunk servers that are down."
          runbook: /usr/share/doc/pstorage/runbooks/dead-host.md

      - alert: PstorageStripesUnreadable
        expr: max by (cluster) (pstorage_warning{code="stripes-unreadable"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Erasure-coded chunks of cluster {{ $labels.cluster }} cannot be read."
          description: "Start the chunk servers that are down. `pstorage metadata lost` lists the files."
          runbook: /usr/share/doc/pstorage/runbooks/dead-host.md

      - alert: PstorageDiskFailed
        expr: max by (cluster, cs, host) (pstorage_cs_disk_failed) == 1
        labels:
          severity: critical
        annotations:
          summary: "The disk of chunk server {{ $labels.cs }} on {{ $labels.host }} has failed."
          description: "`pstorage status` shows the error. If the disk is lost, run `pstorage disk replace {{ $labels.cs }} PATH`."
          runbook: /usr/share/doc/pstorage/runbooks/dead-disk.md

      - alert: PstorageDiskFailing
        expr: max by (cluster, cs, host) (pstorage_disk_health{health="failing"}) == 1
        labels:
          severity: warning
        annotations:
          summary: "SMART predicts that the disk of chunk server {{ $labels.cs }} on {{ $labels.host }} will fail."
          description: "`pstorage disk list` shows its serial number. Run `pstorage disk replace {{ $labels.cs }} PATH` on its host."
          runbook: /usr/share/doc/pstorage/runbooks/dead-disk.md

      - alert: PstorageChunkServerDown
        expr: >-
          max by (cluster, cs, host) (pstorage_cs_maintenance) == 0
          and on (cluster, cs) pstorage_cs_up == 0
          unless on (cluster, cs) pstorage_cs_disk_failed == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Chunk server {{ $labels.cs }} on {{ $labels.host }} does not respond."
          description: "Run `pstorage service csd status` on its host."
          runbook: /usr/share/doc/pstorage/runbooks/dead-host.md

      - alert: PstorageDiskSlow
        expr: max by (cluster, cs, host) (pstorage_cs_info and on (cluster, cs) pstorage_cs_slow == 1)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of chunk server {{ $labels.cs }} on {{ $labels.host }} is much slower than the others."
          description: "Check the disk, or drain it with `pstorage cs remove {{ $labels.cs }}`."
          runbook: /usr/share/doc/pstorage/runbooks/dead-disk.md

      - alert: PstorageDiskCorruptsData
        expr: max by (cluster, cs, host) (increase(pstorage_cs_corrupt_blocks_total[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Chunk server {{ $labels.cs }} on {{ $labels.host }} has found corrupt blocks."
          description: "Check the disk. `pstorage scrub` shows whether they were repaired."
          runbook: /usr/share/doc/pstorage/runbooks/dead-disk.md

      - alert: PstorageMetadataServerDown
        expr: >-
          max by (cluster, mds, address) (
            pstorage_mds_info unless on (cluster, mds) pstorage_mds_up == 1
          )
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Metadata server {{ $labels.mds }} at {{ $labels.address }} does not respond."
          description: "Start it, or replace it with `pstorage mds create` and `mds remove`."
          runbook: /usr/share/doc/pstorage/runbooks/dead-host.md

      - alert: PstorageChunksDegraded
        expr: max by (cluster) (pstorage_chunks{state="degraded"}) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} chunks of cluster {{ $labels.cluster }} still lack replicas."
          description: "`pstorage jobs` shows the progress of the repair."
          runbook: /usr/share/doc/pstorage/guide/operating.md

      - alert: PstorageNearlyFull
        # Once a host is full and new data gets fewer replicas, the free space is that of the other hosts.
        expr: >-
          max by (cluster) (1 - pstorage_allocatable_free_bytes / pstorage_allocatable_total_bytes) >= 0.8
          or max by (cluster) (pstorage_warning{code="space-low"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }} is {{ $value | humanizePercentage }} full."
          description: "Delete files, or add a chunk server."
          runbook: /usr/share/doc/pstorage/runbooks/full-cluster.md

      - alert: PstorageFillingUp
        expr: >-
          max by (cluster) (predict_linear(pstorage_allocatable_free_bytes[1d], 3 * 86400)) < 0
          and max by (cluster) (pstorage_allocatable_free_bytes / pstorage_allocatable_total_bytes) < 0.5
          and max by (cluster) (pstorage_allocatable_free_bytes offset 1d)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "At the rate of the last day, cluster {{ $labels.cluster }} is full within three days."
          description: "Delete files, or add a chunk server."
          runbook: /usr/share/doc/pstorage/runbooks/full-cluster.md

      - alert: PstorageFull
        expr: max by (cluster, code) (pstorage_warning{code=~"full|metadata-full"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.cluster }} refuses new data ({{ $labels.code }})."
          description: "`pstorage status` says what is exhausted."
          runbook: /usr/share/doc/pstorage/runbooks/full-cluster.md

      - alert: PstorageNodeDown
        expr: >-
          max by (cluster, node) (pstorage_node_up) == 0
          and on (cluster) pstorage_warning{code="node-down"}
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The agent of node {{ $labels.node }} does not respond."
          description: "Start it, or forget the host with `pstorage node remove`."
          runbook: /usr/share/doc/pstorage/runbooks/dead-host.md

      - alert: PstorageHaResourceDown
        expr: max by (cluster, resource) (pstorage_ha_resource_down) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "HA resource {{ $labels.resource }} is down."
          description: "`pstorage ha status` shows the cause."
          runbook: /usr/share/doc/pstorage/guide/ha.md

      - alert: PstorageVolumesUnusable
        expr: max by (cluster, health) (pstorage_volumes_by_health{health=~"read-only|unavailable|damaged"}) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} volumes of cluster {{ $labels.cluster }} are {{ $labels.health }}."
          description: "`pstorage volume list --sort health` names them, and `pstorage status` shows the cause."
          runbook: /usr/share/doc/pstorage/guide/monitoring.md

      - alert: PstorageVolumeStalled
        expr: max by (cluster, volume) (pstorage_volume_stalled_seconds) > 30
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Requests to volume {{ $labels.volume }} of cluster {{ $labels.cluster }} wait for more than 30 s."
          description: "`pstorage volume info {{ $labels.volume }}` shows its health and its limits."
          runbook: /usr/share/doc/pstorage/guide/monitoring.md

      - alert: PstorageBackupOverdue
        expr: max by (cluster, schedule) (pstorage_backup_overdue) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Backup schedule {{ $labels.schedule }} of cluster {{ $labels.cluster }} is overdue."
          description: "`pstorage backup schedule show {{ $labels.schedule }}` shows the cause."
          runbook: /usr/share/doc/pstorage/guide/backups.md

      - alert: PstorageBackupTargetDamaged
        expr: max by (cluster, target) (pstorage_backup_target_damaged) == 1
        labels:
          severity: critical
        annotations:
          summary: "Backup target {{ $labels.target }} of cluster {{ $labels.cluster }} is damaged."
          description: "`pstorage backup verify --target {{ $labels.target }}` names the affected backups."
          runbook: /usr/share/doc/pstorage/guide/backups.md

      - alert: PstorageMirrorOverdue
        expr: max by (cluster, mirror) (pstorage_mirror_overdue) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Mirror {{ $labels.mirror }} of cluster {{ $labels.cluster }} is overdue."
          description: "`pstorage mirror status {{ $labels.mirror }}` shows the lag and the cause."
          runbook: /usr/share/doc/pstorage/guide/mirroring.md

      - alert: PstorageMirrorConflict
        expr: max by (cluster, mirror) (pstorage_mirror_conflict) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Mirror {{ $labels.mirror }} of cluster {{ $labels.cluster }} has stopped until you choose its primary."
          description: "`pstorage mirror status {{ $labels.mirror }}` shows the lag and the cause."
          runbook: /usr/share/doc/pstorage/guide/mirroring.md

      - alert: PstorageCsiKeyExpires
        expr: min by (cluster, role) (pstorage_csi_key_expiry_timestamp_seconds) - time() < 60 * 86400
        labels:
          severity: warning
        annotations:
          summary: "The key of {{ $labels.role }} expires within 60 days."
          description: "It has not been renewed; the plug-in's log says why."
          runbook: /usr/share/doc/pstorage/guide/kubernetes.md

      - alert: PstorageWarning
        expr: >-
          max by (cluster, code) (pstorage_warning{
            code!~"lost|lost-chunks|quarantined|full|metadata-full|space-low|no-quorum|lost-quorum|no-leader|offline-chunks",
            code!~"cs-unreachable|mds-unreachable|cs-slow|disk-failing|node-down|ha-down|maintenance|cleanup|stripes-unreadable",
            code!~"backup-overdue|backup-damaged|mirror-overdue|mirror-conflict"
          })
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }} has the warning {{ $labels.code }}."
          description: "`pstorage status` shows the remedy."
          runbook: /usr/share/doc/pstorage/guide/troubleshooting.md
