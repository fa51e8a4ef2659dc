//! Minimal NBD, iSCSI and vhost-user clients. Unlike QEMU's and libiscsi's tools, they send no flush of their own, never repeat a
//! request, and need little CPU time. Their constants come from the specifications, not from the servers' code.

mod iscsi;
mod nbd;
mod vhost_user;

pub use iscsi::{IscsiClient, Outcome, Reply};
pub use nbd::{NbdClient, NbdReceiver, NbdSender};
pub use vhost_user::VhostClient;

use anyhow::{Context, Result};
use std::io::{BufReader, Read, Write};
use std::time::Duration;

/// Guards against hangs.
const TIMEOUT: Duration = Duration::from_secs(300);
const RECEIVE_BUFFER_SIZE: usize = 256 << 10;

/// A request. Offsets and lengths are in bytes, and multiples of 512.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    Read { offset: u64, length: u32 },
    Write { offset: u64, data: &'a [u8], fua: bool },
    Flush,
}

/// A connection to one disk. Dropping it closes the socket without logging out.
pub trait BlockClient {
    /// Queues a request, which is sent when [`Self::receive`] has to wait. `tag` must differ from those in flight.
    fn submit(&mut self, tag: u16, request: Request<'_>);
    /// Waits for any request to complete, and returns its tag and the data of a read. Fails if the request has failed.
    fn receive(&mut self) -> Result<(u16, Vec<u8>)>;
    /// Runs a request while no other is in flight.
    fn run(&mut self, request: Request<'_>) -> Result<Vec<u8>> {
        self.submit(0, request);
        Ok(self.receive()?.1)
    }
}

/// A socket that is buffered in both directions.
struct Channel<S> {
    socket: BufReader<S>,
    unsent: Vec<u8>,
}

impl<S: Read + Write> Channel<S> {
    fn new(socket: S) -> Channel<S> {
        Channel { socket: BufReader::with_capacity(RECEIVE_BUFFER_SIZE, socket), unsent: Vec::new() }
    }
    fn queue(&mut self, parts: &[&[u8]]) {
        parts.iter().for_each(|part| self.unsent.extend_from_slice(part));
    }
    fn send(&mut self) -> Result<()> {
        self.socket.get_mut().write_all(&self.unsent).context("failed to send to the server")?;
        self.unsent.clear();
        Ok(())
    }
    fn receive(&mut self, length: usize) -> Result<Vec<u8>> {
        if self.socket.buffer().len() < length {
            self.send()?;
        }
        let mut bytes = vec![0; length];
        self.socket.read_exact(&mut bytes).context("failed to receive from the server")?;
        Ok(bytes)
    }
}

/// Decodes a big-endian number of up to four bytes.
fn number(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte))
}
