//! MariaDB with Galera. Every instance is promoted, and the one with the address counts as the primary.

use super::{Database, Move};

pub const DATABASE: Database = Database {
    agent: "galera",
    parameters: &[
        ("wsrep_cluster_address", "gcomm://host1,host2,host3"),
        ("config", "/mnt/db/my.cnf"),
        ("datadir", "/mnt/db/data"),
        ("log", "/mnt/db/log"),
    ],
    primaries: 3,
    create: r#"
        printf '%s\n' '[mysqld]' 'skip_name_resolve' 'innodb_buffer_pool_size = 32M' 'innodb_log_file_size = 8M' \
            'binlog_format = ROW' 'wsrep_on = ON' 'wsrep_provider = /usr/lib/galera/libgalera_smm.so' \
            'wsrep_provider_options = "gcache.size=8M"' 'wsrep_cluster_address = gcomm://host1,host2,host3' \
            "wsrep_node_address = $(getent hosts $(uname -n) | cut -d' ' -f1)" >/mnt/db/my.cnf
        printf '%s\n' 'FLUSH PRIVILEGES;' 'CREATE DATABASE ledger;' 'CREATE TABLE ledger.entries (id int PRIMARY KEY);' \
            "CREATE USER client;" "GRANT ALL ON ledger.* TO client;" >/mnt/db/schema.sql
        chown mysql /mnt/db
        mariadb-install-db --defaults-file=/mnt/db/my.cnf --user=mysql --datadir=/mnt/db/data --skip-test-db \
            --extra-file=/mnt/db/schema.sql"#,
    insert: r#"mariadb -h $PRIMARY -u client -e "INSERT INTO ledger.entries VALUES ($ROW)""#,
    rows: "mariadb -Ne 'SELECT id FROM ledger.entries'",
    is_replicated: r#"mariadb -Ne "SHOW STATUS LIKE 'wsrep_cluster_size'" | grep -w $((REPLICAS + 1))"#,
    resynchronize: None,
    planned_move: Move::Standby,
};
