//! Keeps a queue of NBD requests in flight on one connection, and checks every read against a [`Region`].
//!
//! A second thread sends, so the time that a request spends behind the gateway's back-pressure counts as waiting.

use super::MIB;
use super::region::{Region, SECTOR, content};
use crate::block_client::{BlockClient, NbdClient, NbdSender, Request};
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::ops::{AddAssign, Range};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

pub const DEPTH: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Read,
    Write,
    WriteWithFua,
    Discard,
    WriteZeroes,
    Flush,
}

#[derive(Clone, Debug)]
pub struct Io {
    pub kind: Kind,
    pub sectors: Range<u64>,
}

impl Io {
    /// A change may overtake an earlier read of its sectors. All other overlapping requests take effect in order.
    fn must_wait_for(&self, earlier: &Io) -> bool {
        let overlaps = self.sectors.start < earlier.sectors.end && earlier.sectors.start < self.sectors.end;
        overlaps && earlier.kind == Kind::Read && self.kind != Kind::Read
    }
}

#[derive(Clone, Copy, Default)]
pub struct Totals {
    requests: u64,
    transferred: u64,
    zeroed: u64,
    pub longest_wait: Duration,
    /// The kind and the bytes of the request with that wait.
    slowest: Option<(Kind, u64)>,
}

impl AddAssign for Totals {
    fn add_assign(&mut self, other: Totals) {
        self.requests += other.requests;
        self.transferred += other.transferred;
        self.zeroed += other.zeroed;
        if other.longest_wait > self.longest_wait {
            (self.longest_wait, self.slowest) = (other.longest_wait, other.slowest);
        }
    }
}

impl std::fmt::Display for Totals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} requests, {} MiB read or written, {} MiB zeroed, longest wait {:.1?}",
            self.requests,
            self.transferred / MIB,
            self.zeroed / MIB,
            self.longest_wait
        )?;
        self.slowest.map_or(Ok(()), |(kind, bytes)| write!(f, " ({kind:?}, {} KiB)", bytes.div_ceil(1024)))
    }
}

/// A request for the sending thread.
struct Issued {
    tag: u16,
    io: Io,
    write: u32,
}

fn send_all(mut sender: NbdSender, issued: Receiver<Issued>) -> Result<()> {
    for Issued { tag, io, write } in issued {
        let (offset, length) = (io.sectors.start * SECTOR, ((io.sectors.end - io.sectors.start) * SECTOR) as u32);
        match io.kind {
            Kind::Read => sender.submit(tag, Request::Read { offset, length }),
            Kind::Write | Kind::WriteWithFua => {
                let (data, fua) = (&content(io.sectors, write), io.kind == Kind::WriteWithFua);
                sender.submit(tag, Request::Write { offset, data, fua });
            }
            Kind::Discard => sender.submit_discard(tag, offset, length),
            Kind::WriteZeroes => sender.submit_write_zeroes(tag, offset, length),
            Kind::Flush => sender.submit(tag, Request::Flush),
        }
        sender.send()?;
    }
    sender.disconnect()
}

/// Runs the requests, with [`DEPTH`] in flight wherever they do not depend on each other.
pub fn run(socket: &Path, export: &str, region: &mut Region, requests: Vec<Io>) -> Result<Totals> {
    let (sender, mut receiver) = NbdClient::connect(socket, export)?.split()?;
    let (to_sender, issued) = channel();
    // After an error, this thread may be blocked until the cluster ends, so it is not joined then.
    let sending = std::thread::spawn(move || send_all(sender, issued));
    let mut queue = Queue { region, to_sender, in_flight: BTreeMap::new(), totals: Totals::default() };
    let mut waiting = requests;
    waiting.reverse();
    while !(waiting.is_empty() && queue.in_flight.is_empty()) {
        queue.issue(&mut waiting)?;
        let length_of = |tag| queue.in_flight.get(&tag).map(|(io, _)| read_length(io));
        let received = receiver.receive(length_of);
        let (tag, data) = received.with_context(|| format!("with {} requests in flight", queue.in_flight.len()))?;
        queue.complete(tag, &data)?;
    }
    let totals = queue.totals;
    drop(queue);
    sending.join().expect("the sender has panicked")?;
    Ok(totals)
}

fn read_length(io: &Io) -> usize {
    if io.kind == Kind::Read { ((io.sectors.end - io.sectors.start) * SECTOR) as usize } else { 0 }
}

struct Queue<'a> {
    region: &'a mut Region,
    to_sender: Sender<Issued>,
    /// By tag, with the time of issue.
    in_flight: BTreeMap<u16, (Io, Instant)>,
    totals: Totals,
}

impl Queue<'_> {
    /// Fills the queue from the end of `waiting`, passing over the requests that have to wait.
    fn issue(&mut self, waiting: &mut Vec<Io>) -> Result<()> {
        while self.in_flight.len() < DEPTH {
            let is_free = |io: &Io| !self.in_flight.values().any(|(earlier, _)| io.must_wait_for(earlier));
            let Some(io) = waiting.iter().rposition(is_free).map(|index| waiting.remove(index)) else { break };
            let mut write = 0;
            match io.kind {
                Kind::Write | Kind::WriteWithFua => write = self.region.write(&io.sectors),
                Kind::Discard | Kind::WriteZeroes => self.region.zero(&io.sectors),
                Kind::Read | Kind::Flush => {}
            }
            let tag = (0..).find(|tag| !self.in_flight.contains_key(tag)).expect("the queue is not full");
            self.in_flight.insert(tag, (io.clone(), Instant::now()));
            self.to_sender.send(Issued { tag, io, write }).ok().context("the gateway has closed the connection")?;
        }
        Ok(())
    }

    fn complete(&mut self, tag: u16, data: &[u8]) -> Result<()> {
        let (io, issued) = self.in_flight.remove(&tag).expect("the receiver accepts only tags in flight");
        let bytes = (io.sectors.end - io.sectors.start) * SECTOR;
        let is_zeroing = matches!(io.kind, Kind::Discard | Kind::WriteZeroes);
        let (transferred, zeroed) = if is_zeroing { (0, bytes) } else { (bytes, 0) };
        let (longest_wait, slowest) = (issued.elapsed(), Some((io.kind, bytes)));
        self.totals += Totals { requests: 1, transferred, zeroed, longest_wait, slowest };
        if io.kind == Kind::Read { self.region.verify(&io.sectors, data) } else { Ok(()) }
    }
}
