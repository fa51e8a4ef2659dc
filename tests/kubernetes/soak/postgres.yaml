apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  replicas: 1
  serviceName: postgres
  selector:
    matchLabels: {app: postgres}
  template:
    metadata:
      labels: {app: postgres}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      containers:
        - name: postgres
          image: localhost/postgres:test
          env:
            - {name: PGDATA, value: /data/postgres}
          command:
            - sh
            - -ec
            - |
              if [ ! -d $PGDATA ]; then
                initdb --data-checksums --auth=trust --no-locale
                echo 'host all all all trust' >>$PGDATA/pg_hba.conf
                sync $PGDATA/pg_hba.conf
              fi
              chmod 700 $PGDATA
              # All pages can be checked only after a clean shutdown.
              [ -e $PGDATA/postmaster.pid ] || pg_checksums --check
              exec postgres -h '*' -k /tmp -c jit=off -c shared_buffers=2MB -c checkpoint_timeout=30s
          lifecycle:
            # After SIGTERM, the server would wait for the writer to disconnect.
            preStop:
              exec: {command: [kill, -INT, "1"]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
