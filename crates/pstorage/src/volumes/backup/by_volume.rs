//! `backup list --by-volume`: the newest backup of each volume and directory, and the newest that was proved readable.

use super::{Output, backup_json, proof_of, time_of};
use manage::backups::{Backup, Labels, Newest, newest_by_source, source_id};
use serde_json::{Value, json};
use terminal::table::{Cell, Table};

pub(super) fn print<'a>(shown: &'a [Backup], labels: &Labels<'a>, output: Output) {
    let all = newest_by_source(shown);
    let row = |&Newest { name, backup, proved }: &Newest<'a>| {
        vec![
            Cell::text(labels.source(backup, name)),
            Cell::text(labels.cluster(backup)),
            Cell::text(time_of(backup)),
            Cell::text(proved.map_or("-".into(), time_of)),
            Cell::text(proved.map_or("-".into(), proof_of)),
        ]
    };
    let as_json = |&Newest { name, backup, proved }: &Newest| {
        json!({
            "name": name, "volume_id": source_id(backup, name), "newest": backup_json(backup),
            "newest_proved": proved.map(backup_json),
        })
    };
    let columns = &["VOLUME", "CLUSTER", "NEWEST BACKUP", "NEWEST PROVED", "READ SINCE"];
    let table = Table { columns, rows: all.iter().map(row).collect() };
    output.table(json!({ "volumes": Value::from_iter(all.iter().map(as_json)) }), &table, "There are no backups.");
}
