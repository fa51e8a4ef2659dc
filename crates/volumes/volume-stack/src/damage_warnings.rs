//! Logs a warning when a damaged volume is opened. The query runs beside the volume's first requests.

use client::{ClientAnswer, ClientOp};
use gateway::ConnectionLog;
use session::link::Link;
use std::collections::BTreeMap;
use types::InodeId;
use wire::LeaseKind;
use wire::file_snapshots::Query;
use wire::names::{MetaOp, MetaOutcome};

#[derive(Default)]
pub(crate) struct DamageWarnings {
    /// The ticket of the query about each volume, and the volume's name.
    queries: BTreeMap<InodeId, (u64, String)>,
    log: ConnectionLog,
}

impl DamageWarnings {
    pub fn on_opened(&mut self, link: &mut Link, ino: InodeId, name: &str) {
        let op = ClientOp::Meta { op: MetaOp::Snapshots(Box::new(Query::Damage { ino })), want: LeaseKind::None };
        self.queries.entry(ino).or_insert_with(|| (link.submit(op), name.into()));
    }

    pub fn collect(&mut self, link: &mut Link) {
        self.queries.retain(|_, (ticket, name)| {
            let Some(result) = link.take_result(*ticket) else { return true };
            if let Ok(ClientAnswer::Meta(MetaOutcome::Snapshots(reply))) = result
                && reply.reports_damage()
            {
                self.log.warn(format_args!(
                    "volume `{name}` is damaged, so parts of it may be zeros or outdated; check its content, and run `pstorage \
                     volume clear-damage {name}`"
                ));
            }
            false
        });
    }
}
