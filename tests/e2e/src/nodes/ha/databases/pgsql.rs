//! PostgreSQL with one synchronous standby, which the agent chooses and later promotes.

use super::{ADDRESS, Database, Move};

pub const DATABASE: Database = Database {
    agent: "pgsql",
    parameters: &[
        ("pgctl", "/mnt/db/bin/pg_ctl"),
        ("pgdata", "/mnt/db/data"),
        ("logfile", "/mnt/db/log"),
        ("tmpdir", "/mnt/db/tmp"),
        ("socketdir", "/run/postgresql"),
        ("rep_mode", "sync"),
        ("node_list", "host1 host2 host3"),
        ("master_ip", ADDRESS),
        ("xlog_check_count", "1"),
        ("primary_conninfo_opt", "connect_timeout=2"),
    ],
    primaries: 1,
    // All instances descend from the one that the first host creates.
    create: r#"
        ln -s "$(ls -dv /usr/lib/postgresql/*/bin | tail -n 1)" /mnt/db/bin
        chown postgres /mnt/db
        if [ ! -e "$SHARED/data" ]; then
            runuser -u postgres -- /mnt/db/bin/initdb --no-sync --auth=trust -D /mnt/db/data
            echo 'CREATE TABLE entries (id int PRIMARY KEY)' | runuser -u postgres -- /mnt/db/bin/postgres --single -D /mnt/db/data
            printf 'host %s all 192.168.0.0/24 trust\n' all replication >>/mnt/db/data/pg_hba.conf
            printf '%s\n' "listen_addresses = '*'" 'wal_keep_size = 128MB' 'wal_receiver_timeout = 10s' \
                'wal_retrieve_retry_interval = 1s' >>/mnt/db/data/postgresql.conf
            mv /mnt/db/data "$SHARED/data"
        fi
        cp -a "$SHARED/data" /mnt/db/data"#,
    insert: r#"psql -h $PRIMARY -U postgres -qc "INSERT INTO entries VALUES ($ROW)""#,
    rows: "psql -h localhost -U postgres -Atc 'SELECT id FROM entries'",
    is_replicated: r#"
        states=$(psql -h localhost -U postgres -Atc "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming'")
        [ $(echo "$states" | wc -l) = $REPLICAS ]
        echo "$states" | grep -x sync
        crm_mon -1 -A | grep HS:sync"#,
    resynchronize: Some(
        "rm -rf /mnt/db/data /mnt/db/tmp/PGSQL.lock
        runuser -u postgres -- /mnt/db/bin/pg_basebackup --no-sync --checkpoint=fast -h $PRIMARY -D /mnt/db/data",
    ),
    planned_move: Move::Standby,
};
