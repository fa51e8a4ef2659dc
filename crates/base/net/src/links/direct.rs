//! Lets a client read the files of a chunk server with which it shares memory. See `docs/internals/protocols/direct-reads.md`.
//!
//! A client's descriptors belong to its connection, so it closes them when the server exits, and the disk can be unmounted.

mod export;
mod import;
mod reads;

pub(crate) use export::Export;
pub(crate) use import::Import;

use super::negotiation::is_enabled;
use super::{Links, Report};
use crate::conn::{CloseReason, Conn};
use host::direct::DirectEvent;
use host::disk::FileId;
use reads::Reads;
use std::io;
use types::{Nanos, NodeId};
use wire::hello::{Features, Hello};
use wire::load::ReadTotals;
use wire::paths::{DirectMsg, PathMsg};
use wire::{DataCtl, Msg};

/// The environment variable with which a client or a chunk server turns direct reads off.
const DIRECT_READS_ENV: &str = "PSTORAGE_DIRECT_READS";
/// Descriptors or memory may be short only for a moment.
const RETRY_DELAY: Nanos = Nanos::from_secs(60);

pub(crate) struct Direct {
    is_enabled: bool,
    /// What a chunk server offers.
    pub(crate) export: Option<Export>,
    /// What its clients have reported in this iteration.
    pub(crate) reported: Vec<ReadTotals>,
    /// A client's reads, once it has received a map.
    reads: Option<Reads>,
}

impl Direct {
    pub(super) fn from_environment() -> io::Result<Direct> {
        Ok(Direct { is_enabled: is_enabled(DIRECT_READS_ENV)?, export: None, reported: Vec::new(), reads: None })
    }

    /// The files hold the data of all clients, so a client-only or scoped key must not get them.
    pub(super) fn is_offered_to(&self, conn: &Conn) -> bool {
        self.is_enabled && self.export.is_some() && !conn.is_client_only()
    }

    pub(super) fn import_from(&self, server: &Hello) -> Option<Import> {
        (self.is_enabled && server.features().contains(Features::DIRECT_READS)).then(Import::default)
    }
}

fn message(message: DirectMsg) -> Msg {
    Msg::Path(PathMsg::Direct(message))
}

fn import_of(conn: &mut Conn) -> Option<&mut Import> {
    conn.transport.rings()?.import.as_mut()
}

/// Counts a request that has just been queued, and asks for the server's map once there have been enough reads.
#[inline]
pub(super) fn count_request(conn: &mut Conn, request: &Msg, now: Nanos) {
    if matches!(request, Msg::Data(DataCtl::Read { .. }) | Msg::Version(_))
        && let Some(open) = import_of(conn).and_then(|import| import.on_request(now))
    {
        conn.queue.push(message(open).encode());
    }
}

impl Links {
    /// Handles a message on a connection, which has been removed from its slot.
    pub(super) fn on_direct_message(
        &mut self,
        conn: &mut Conn,
        peer: NodeId,
        received: DirectMsg,
        now: Nanos,
        sink: &mut impl FnMut(Report),
    ) -> Result<(), CloseReason> {
        let is_offered = !conn.transport.is_tcp() && self.direct.is_offered_to(conn);
        let shared = match (received, self.direct.export.as_mut().filter(|_| is_offered), import_of(conn)) {
            (DirectMsg::Open { mailbox, file }, Some(export), _) => {
                let sent = export.send(mailbox, file.map(FileId));
                let reply =
                    sent.as_ref().map_or(DirectMsg::Refused, |(secret, _)| DirectMsg::Opened { secret: *secret });
                self.push_frame(conn, &message(reply));
                sent.map(|(_, map)| map)
            }
            (DirectMsg::Report(totals), Some(_), _) => {
                self.direct.reported.push(totals);
                sink(Report::Direct(DirectEvent::Used));
                Ok(None)
            }
            (DirectMsg::Opened { secret }, _, Some(import)) => {
                self.prepare_direct_reads().and_then(|()| import.on_opened(peer, secret))
            }
            (DirectMsg::Refused, _, Some(_)) => Err(io::Error::other("the server has refused; its log has the reason")),
            _ => return Err(CloseReason::rejected("received a message about direct reads, which were not offered")),
        };
        match shared {
            Ok(map) => map.into_iter().for_each(|map| sink(Report::Direct(DirectEvent::Shared(peer, map)))),
            Err(e) => {
                self.log.write_limited(now, &format!("connection with {} has no direct reads: {e}", conn.name()));
                let retry_at = if self.direct.is_enabled { now + RETRY_DELAY } else { Nanos::NEVER };
                import_of(conn).into_iter().for_each(|import| import.on_failure(retry_at));
            }
        }
        Ok(())
    }
}
