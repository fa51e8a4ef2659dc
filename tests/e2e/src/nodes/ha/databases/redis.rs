//! Redis replicates asynchronously, and its agent may promote any replica. A row is therefore safe once `WAIT` has confirmed
//! it on all of them.

use super::{Database, Move};

pub const DATABASE: Database = Database {
    agent: "redis",
    parameters: &[("config", "/mnt/db/redis.conf")],
    primaries: 1,
    create: r"
        printf '%s\n' 'dir /mnt/db' 'logfile /mnt/db/log' 'protected-mode no' 'appendonly yes' 'repl-diskless-sync-delay 0' \
            >/mnt/db/redis.conf
        chown -R redis /mnt/db",
    insert: r#"
        replies=$(printf 'SADD rows %s\nWAIT %s 1000\n' $ROW $REPLICAS | redis-cli -h $PRIMARY | xargs)
        [ "$replies" = "1 $REPLICAS" ]"#,
    rows: "redis-cli SMEMBERS rows",
    is_replicated: "[ $(redis-cli INFO replication | grep -c state=online) = $REPLICAS ]",
    resynchronize: None,
    planned_move: Move::BanPromotion,
};
