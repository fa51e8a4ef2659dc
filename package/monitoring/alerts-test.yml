# Unit tests of the alert rules: `promtool test rules alerts-test.yml`.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a healthy cluster raises nothing, even with a host in maintenance
    interval: 1m
    input_series:
      - {series: 'pstorage_up{cluster="c"}', values: 1x60}
      - {series: 'pstorage_leader{cluster="c"}', values: 1x60}
      - {series: 'pstorage_allocatable_free_bytes{cluster="c"}', values: 21x60}
      - {series: 'pstorage_allocatable_total_bytes{cluster="c"}', values: 100x60}
      - {series: 'pstorage_cs_up{cluster="c",cs="1025"}', values: 0x60}
      - {series: 'pstorage_cs_maintenance{cluster="c",cs="1025",host="h1"}', values: 1x60}
      - {series: 'pstorage_warning{cluster="c",code="maintenance"}', values: 1x60}
      - {series: 'pstorage_warning{cluster="c",code="cs-unreachable"}', values: 1x60}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 50m, exp_samples: []}

  - name: a failed disk is not also reported as a server that is down
    interval: 1m
    input_series:
      - {series: 'pstorage_cs_up{cluster="c",cs="1025"}', values: 1 0x9}
      - {series: 'pstorage_cs_disk_failed{cluster="c",cs="1025",host="h1"}', values: 0 1x9}
      - {series: 'pstorage_cs_maintenance{cluster="c",cs="1025",host="h1"}', values: 0x10}
      - {series: 'pstorage_cs_up{cluster="c",cs="1026"}', values: 1 0x9}
      - {series: 'pstorage_cs_maintenance{cluster="c",cs="1026",host="h2"}', values: 0x10}
    alert_rule_test:
      - alertname: PstorageDiskFailed
        eval_time: 1m
        exp_alerts:
          - exp_labels: {cluster: c, cs: "1025", host: h1, severity: critical}
            exp_annotations:
              summary: The disk of chunk server 1025 on h1 has failed.
              description: "`pstorage status` shows the error. If the disk is lost, run `pstorage disk replace 1025 PATH`."
              runbook: /usr/share/doc/pstorage/runbooks/dead-disk.md
      - {alertname: PstorageChunkServerDown, eval_time: 2m, exp_alerts: []}
      - alertname: PstorageChunkServerDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {cluster: c, cs: "1026", host: h2, severity: warning}
            exp_annotations:
              summary: Chunk server 1026 on h2 does not respond.
              description: Run `pstorage service csd status` on its host.
              runbook: /usr/share/doc/pstorage/runbooks/dead-host.md

  - name: a disk that predicts its failure raises one alert
    interval: 1m
    input_series:
      - {series: 'pstorage_disk_health{cluster="c",cs="1025",host="h1",health="failing"}', values: 1x30}
      - {series: 'pstorage_disk_health{cluster="c",cs="1026",host="h2",health="failing"}', values: 0x30}
      - {series: 'pstorage_disk_health{cluster="c",cs="1026",host="h2",health="unknown"}', values: 1x30}
      - {series: 'pstorage_warning{cluster="c",code="disk-failing"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, cs) (ALERTS)
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="PstorageDiskFailing",cs="1025"}', value: 1}

  - name: the quorum is lost only if no exporter sees a leader
    interval: 1m
    input_series:
      - {series: 'pstorage_up{cluster="c",instance="a"}', values: 1x9 0x4 stale}
      - {series: 'pstorage_leader{cluster="c",instance="a"}', values: 1x4 0x9 stale}
      - {series: 'pstorage_up{cluster="c",instance="b"}', values: 0x14 stale}
      - {series: 'pstorage_leader{cluster="c",instance="b"}', values: 0x14 stale}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 4m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="PstorageQuorumLost"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="PstorageClusterUnreachable"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="PstorageMetricsMissing"}', value: 1}]

  - name: steady growth is announced before the cluster is nearly full
    interval: 5m
    input_series:
      - {series: 'pstorage_allocatable_free_bytes{cluster="c"}', values: 480-0.5x320}
      - {series: 'pstorage_allocatable_total_bytes{cluster="c"}', values: 1000x320}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 20h, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 26h
        exp_samples: [{labels: '{alertname="PstorageFillingUp"}', value: 1}]

  - name: a nearly full cluster is reported with its usage
    interval: 1m
    input_series:
      - {series: 'pstorage_allocatable_free_bytes{cluster="c"}', values: 150x10}
      - {series: 'pstorage_allocatable_total_bytes{cluster="c"}', values: 1000x10}
    alert_rule_test:
      - alertname: PstorageNearlyFull
        eval_time: 5m
        exp_alerts:
          - exp_labels: {cluster: c, severity: warning}
            exp_annotations:
              summary: Cluster c is 85% full.
              description: Delete files, or add a chunk server.
              runbook: /usr/share/doc/pstorage/runbooks/full-cluster.md

  - name: each of the other conditions raises its own alert
    interval: 1m
    input_series:
      - {series: 'pstorage_warning{cluster="c",code="lost"}', values: 1x40}
      - {series: 'pstorage_warning{cluster="c",code="full"}', values: 1x40}
      - {series: 'pstorage_warning{cluster="c",code="node-down"}', values: 1x40}
      - {series: 'pstorage_warning{cluster="c",code="backup-failing"}', values: 1x40}
      - {series: 'pstorage_warning{cluster="c",code="stripes-unreadable"}', values: 1x40}
      - {series: 'pstorage_chunks{cluster="c",state="blocked"}', values: 2x40}
      - {series: 'pstorage_chunks{cluster="c",state="degraded"}', values: 3x40}
      - {series: 'pstorage_cs_info{cluster="c",cs="1025",host="h1"}', values: 1x40}
      - {series: 'pstorage_cs_slow{cluster="c",cs="1025"}', values: 1x40}
      - {series: 'pstorage_cs_corrupt_blocks_total{cluster="c",cs="1025",host="h1"}', values: 0x20 1x19}
      - {series: 'pstorage_mds_info{cluster="c",mds="1",address="a"}', values: 1x40}
      - {series: 'pstorage_mds_up{cluster="c",mds="1"}', values: 1x40}
      - {series: 'pstorage_mds_info{cluster="c",mds="2",address="b"}', values: 1x40}
      - {series: 'pstorage_mds_up{cluster="c",mds="2"}', values: 0x40}
      - {series: 'pstorage_node_up{cluster="c",node="n1"}', values: 0x40}
      - {series: 'pstorage_ha_resource_down{cluster="c",resource="db"}', values: 1x40}
      - {series: 'pstorage_ha_resource_down{cluster="c",resource="web"}', values: 0x40}
      - {series: 'pstorage_volumes_by_health{cluster="c",health="unavailable"}', values: 2x40}
      - {series: 'pstorage_volumes_by_health{cluster="c",health="degraded"}', values: 9x40}
      - {series: 'pstorage_volumes_by_health{cluster="c",health="damaged"}', values: 0x40}
      - {series: 'pstorage_volume_stalled_seconds{cluster="c",volume="db"}', values: 0+60x40}
      - {series: 'pstorage_volume_stalled_seconds{cluster="c",volume="vm"}', values: 2x40}
      - {series: 'pstorage_backup_overdue{cluster="c",schedule="hourly",target="nas"}', values: 1x40}
      - {series: 'pstorage_backup_overdue{cluster="c",schedule="daily",target="nas"}', values: 0x40}
      - {series: 'pstorage_backup_target_damaged{cluster="c",schedule="hourly",target="nas"}', values: 1x40}
      - {series: 'pstorage_backup_target_damaged{cluster="c",schedule="daily",target="nas"}', values: 1x40}
      - {series: 'pstorage_warning{cluster="c",code="backup-overdue"}', values: 1x40}
      - {series: 'pstorage_mirror_overdue{cluster="c",mirror="db",peer="west"}', values: 1x40}
      - {series: 'pstorage_mirror_overdue{cluster="c",mirror="vm",peer="west"}', values: 0x40}
      - {series: 'pstorage_mirror_conflict{cluster="c",mirror="vm",peer="west"}', values: 1x40}
      - {series: 'pstorage_warning{cluster="c",code="mirror-overdue"}', values: 1x40}
      - {series: 'pstorage_csi_key_expiry_timestamp_seconds{cluster="c",role="csi-node"}', values: 5000000x40}
      - {series: 'pstorage_csi_key_expiry_timestamp_seconds{cluster="c",role="csi-controller"}', values: 6000000x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="PstorageDataLost"}', value: 1}
          - {labels: '{alertname="PstorageDataUnavailable"}', value: 1}
          - {labels: '{alertname="PstorageStripesUnreadable"}', value: 1}
          - {labels: '{alertname="PstorageDiskSlow"}', value: 1}
          - {labels: '{alertname="PstorageDiskCorruptsData"}', value: 1}
          - {labels: '{alertname="PstorageMetadataServerDown"}', value: 1}
          - {labels: '{alertname="PstorageChunksDegraded"}', value: 1}
          - {labels: '{alertname="PstorageFull"}', value: 1}
          - {labels: '{alertname="PstorageNodeDown"}', value: 1}
          - {labels: '{alertname="PstorageHaResourceDown"}', value: 1}
          - {labels: '{alertname="PstorageVolumesUnusable"}', value: 1}
          - {labels: '{alertname="PstorageVolumeStalled"}', value: 1}
          - {labels: '{alertname="PstorageBackupOverdue"}', value: 1}
          - {labels: '{alertname="PstorageBackupTargetDamaged"}', value: 1}
          - {labels: '{alertname="PstorageMirrorOverdue"}', value: 1}
          - {labels: '{alertname="PstorageMirrorConflict"}', value: 1}
          - {labels: '{alertname="PstorageCsiKeyExpires"}', value: 1}
          - {labels: '{alertname="PstorageWarning"}', value: 1}
