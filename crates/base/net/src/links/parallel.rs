//! Has the [I/O threads](crate::io_threads) do the transfers of a busy iteration in advance. Their results wait in the
//! connections, where the ordinary code for receiving and sending finds them.

use super::{Event, Links, index};
use crate::conn::Conn;
use crate::io_threads::Task;

impl Links {
    /// Reads, decrypts and decodes the input of the connections that `events` report as readable.
    pub(crate) fn receive_in_parallel(&mut self, events: &[Event]) {
        let readable = events.iter().filter(|event| event.read).filter_map(|event| self.conn(event.token));
        // What a connection delivered last time is the best estimate that needs no system call.
        let slots = self.select(readable, |conn| conn.last_read);
        self.run_in_parallel(&slots, Conn::receive_ahead);
    }

    /// Encrypts and sends the queues of the connections that have something to send.
    pub(super) fn send_in_parallel(&mut self) {
        let slots = self.select(self.dirty.iter().filter_map(|token| self.conn(*token)), |conn| conn.queue.bytes());
        self.run_in_parallel(&slots, |conn, _| conn.send_ahead());
    }

    /// Returns the slots of the established connections, or none if their work is too little to be divided.
    fn select<'a>(&self, conns: impl Iterator<Item = &'a Conn> + Clone, bytes: fn(&Conn) -> usize) -> Vec<usize> {
        let conns = conns.filter(|conn| conn.is_in_use());
        match self.io_threads.is_worthwhile(conns.clone().map(bytes)) {
            true => conns.map(|conn| index(conn.token)).collect(),
            false => Vec::new(),
        }
    }

    fn run_in_parallel(&mut self, slots: &[usize], task: Task) {
        if !slots.is_empty() {
            self.stats.parallel_rounds += 1;
            self.io_threads.run(&mut self.conns, slots, task, &mut self.scratch);
        }
    }
}
