//! Lists the connections with long send queues, so that a server can stop producing replies for them.

use super::Links;
use crate::conn::Conn;
use types::NodeId;

/// Shorter queues are not listed.
const BYTES_MIN: usize = 64 << 10;

impl Links {
    /// Call it after each attempt to send.
    pub(super) fn note_queue(&mut self, conn: &Conn) {
        if conn.queue.bytes() >= BYTES_MIN && !conn.is_replaced {
            self.congested.insert(conn.token);
        } else if !self.congested.is_empty() {
            self.congested.remove(&conn.token);
        }
    }

    pub(crate) fn send_queues(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let conns = self.congested.iter().filter_map(|token| self.conn(*token)).filter(|conn| !conn.is_replaced);
        conns.filter_map(|conn| Some((conn.peer()?, conn.queue.bytes() as u64)))
    }
}
