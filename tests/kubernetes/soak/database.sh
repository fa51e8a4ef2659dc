# PostgreSQL on a claim, and a writer outside the nodes that records each acknowledged row as "TIME ID".

readonly POSTGRES_POD=/api/v1/namespaces/default/pods/postgres-0
writer=

start_postgres() { kubectl apply --validate=false -f "$here/soak/postgres.yaml"; }
postgres_address() { api $POSTGRES_POD | grep -oP '"podIP": ?"\K[^"]+'; }
postgres_node() { api $POSTGRES_POD | jq -er .spec.nodeName; }

# Keepalives end the connection to a dead node, but not one whose commit waits for the storage.
sql() {
    local address
    address=$(postgres_address) || return
    cluster client psql -XqAt -v ON_ERROR_STOP=1 "$@" \
        "host=$address user=postgres connect_timeout=3 keepalives_idle=2 keepalives_interval=1 tcp_user_timeout=8000"
}

# The ids are random. A sequence would hand out the ids of lost rows again, and so hide their loss.
write_rows() {
    local id
    trap - ERR
    set +e
    while true; do
        keep_postgres_logs
        sql <<<"INSERT INTO written VALUES (gen_random_uuid(), repeat('x', 1000)) RETURNING id \watch 0.1" |
            while read -r id; do [[ -z $id ]] || echo "$EPOCHREALTIME $id"; done
        sleep 1
    done
}

# The kubelet deletes a log with its pod. A hard link keeps it, with the lines that are still to come.
keep_postgres_logs() {
    local log pod
    for log in "$dir"/node?/log/pods/default_postgres-0_*/postgres/*.log; do
        pod=${log%/postgres/*}
        ln "$log" "$state/postgres-${pod##*_}-${log##*/}" 2>/dev/null || true
    done
}

# Starts PostgreSQL and the writer, unless they run. The writer continues through the following steps.
start_database() {
    if [[ -z $writer ]]; then
        start_postgres
        eventually "PostgreSQL to answer" sql -c 'CREATE EXTENSION IF NOT EXISTS amcheck' \
            -c 'CREATE TABLE IF NOT EXISTS written (id uuid PRIMARY KEY, filler text)'
        touch "$state/acknowledged"
        # Job control gives the writer a process group of its own.
        set -m
        write_rows </dev/null >>"$state/acknowledged" 2>>"$state/writer.log" &
        writer=$!
        set +m
        wait_for_commits
    fi
    checked_rows=$(acknowledged_rows)
}

stop_writer() {
    [[ $writer ]] || return 0
    kill -- "-$writer"
    wait "$writer" 2>/dev/null || true
    writer=
}

acknowledged_rows() { wc -l <"$state/acknowledged"; }
has_acknowledged() { (($(acknowledged_rows) >= $1)); }

# wait_for_commits [COUNT]
wait_for_commits() {
    poll_interval=0.5 eventually "PostgreSQL to commit rows" has_acknowledged $(($(acknowledged_rows) + ${1:-5}))
}

# The longest time between two commits since the last check.
longest_pause() {
    tail -n "+$checked_rows" "$state/acknowledged" |
        awk 'NR > 1 && $1 - last > most { most = $1 - last } { last = $1 } END { printf "%.1f", most }'
}

# This changes when the server restarts, and also when it only resets its processes after one has crashed.
postgres_incarnation() { sql -c "SELECT backend_start FROM pg_stat_activity WHERE backend_type = 'checkpointer'"; }

# check_database WHEN
check_database() {
    local rows lost logs
    wait_for_commits
    rows=$(acknowledged_rows)
    sql -c 'SELECT id FROM written' | sort >"$state/stored"
    lost=$(head -n "$rows" "$state/acknowledged" | cut -d' ' -f2 | sort | comm -23 - "$state/stored" | tee "$state/lost" | wc -l)
    ((lost == 0)) || die "$1: PostgreSQL lost $lost of $rows acknowledged rows"
    sql -c "SELECT bt_index_check('written_pkey', true)" >/dev/null
    keep_postgres_logs
    logs=("$state"/postgres-*.log)
    ((${#logs[@]})) || die "no node has a log of PostgreSQL"
    if grep -E 'PANIC|Input/output error|Read-only file|verification failed|invalid page|could not (read|write|fsync|extend)' "${logs[@]}"; then
        die "$1: PostgreSQL logged an I/O error"
    fi
    figure "$1: all $rows acknowledged rows are there; longest pause $(longest_pause) s"
    checked_rows=$rows
}

step_postgres() {
    start_database
    [[ $(sql -c 'SHOW data_checksums') == on ]] || die "PostgreSQL has no data checksums"
    check_database "without faults"
}
