//! Executes a client's reads from the files of chunk servers, under the contract of [`host::direct`].

use super::{import_of, message};
use crate::conn::Conn;
use crate::links::{DISK, Links, Report, Timer, index};
use bytes::Bytes;
use host::direct::split_tag;
use host::direct_reader::DirectReader;
use host::disk::{DiskDone, DiskError, DiskErrorKind, FileId, Tag};
use host::node::Input;
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};
use rustix::io::retry_on_intr;
use std::collections::BTreeMap;
use std::io;
use types::{Nanos, NodeId};
use wire::paths::DirectMsg;

/// Shorter than the time for which a server's scrubber gives way to a client.
const REPORT_INTERVAL: Nanos = Nanos::from_millis(40);
/// The most reads in one submission, and the most results in one iteration. If a whole queue travelled as one batch, the guest,
/// this thread and the disk would work in turns.
const SUBMISSION_MAX: usize = 4;
const RESULTS_MAX: usize = 16;

pub(super) struct Reads {
    /// `None` once io_uring has failed.
    reader: Option<DirectReader>,
    unsubmitted: usize,
    /// The connection and the start of each read that may succeed.
    started: BTreeMap<Tag, (u64, Nanos)>,
    /// The results for the next iteration.
    done: Vec<(Tag, DiskDone)>,
}

fn unavailable() -> DiskDone {
    DiskDone::Failed(DiskError { kind: DiskErrorKind::Missing, detail: "the chunk server's file is not open".into() })
}

/// Asks the kernel, because the event of a hang-up may not have been handled yet.
fn is_peer_running(conn: &Conn) -> bool {
    retry_on_intr(|| poll(&mut [PollFd::new(&conn.transport, PollFlags::RDHUP)], Some(&Timespec::default()))) == Ok(0)
}

impl Links {
    pub(super) fn prepare_direct_reads(&mut self) -> io::Result<()> {
        if self.direct.reads.is_none() {
            let reader = DirectReader::new(self.io_threads.is_enabled()).map_err(|e| {
                self.direct.is_enabled &=
                    !matches!(e.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported);
                io::Error::new(e.kind(), format!("io_uring is unavailable: {e}"))
            })?;
            reader.poll_fds().try_for_each(|fd| self.watch(fd, DISK))?;
            self.direct.reads =
                Some(Reads { reader: Some(reader), unsubmitted: 0, started: BTreeMap::new(), done: Vec::new() });
        }
        Ok(())
    }

    /// Queues a read. Returns false if this process has never received a map.
    pub(crate) fn read_directly(&mut self, tag: Tag, file: FileId, offset: u64, len: u32, now: Nanos) -> bool {
        let Some(reads) = &mut self.direct.reads else { return false };
        let token = self.peers.get(NodeId::Cs(split_tag(tag).0)).and_then(|peer| peer.live.last().copied());
        let import = token.and_then(|token| import_of(self.conns[index(token)].as_mut()?));
        let (Some(token), Some(import), Some(reader)) =
            (token, import.filter(|import| import.has_map), &mut reads.reader)
        else {
            reads.done.push((tag, unavailable()));
            return true;
        };
        reads.started.insert(tag, (token, now));
        if len == 0 {
            reads.done.push((tag, DiskDone::Data(Bytes::new())));
        } else if let Some(file) = import.file(file) {
            reader.read(now, tag, file, offset, len);
            reads.unsubmitted += 1;
            if reads.unsubmitted >= SUBMISSION_MAX {
                self.commit_direct_reads(now);
            }
            self.polling.note_local_activity();
        } else {
            reads.done.push((tag, unavailable()));
            if let Some(open) = import.open(Some(file), now) {
                self.send_direct_message(token, open);
            }
        }
        true
    }

    /// Starts the queued reads.
    pub(crate) fn commit_direct_reads(&mut self, now: Nanos) {
        let Some(reads) = &mut self.direct.reads else { return };
        reads.unsubmitted = 0;
        if let Some(Err(e)) = reads.reader.as_mut().map(DirectReader::commit) {
            self.log.write_limited(now, &format!("this process has no direct reads any more: {e}"));
            // The rings may outlive the reader, and must not wake the loop.
            if let Some(reader) = reads.reader.take() {
                reader.poll_fds().for_each(|fd| _ = epoll::delete(&self.epoll, fd));
            }
            reads.done.retain(|(tag, _)| !reads.started.contains_key(tag));
            reads.done.extend(std::mem::take(&mut reads.started).into_keys().map(|tag| (tag, unavailable())));
            self.direct.is_enabled = false;
        }
        if self.rings.is_nested.get() && !reads.done.is_empty() {
            self.waker.wake();
        }
    }

    /// Whether the next iteration has work, and must not wait.
    pub(crate) fn has_direct_work(&mut self) -> bool {
        self.direct
            .reads
            .as_mut()
            .is_some_and(|reads| !reads.done.is_empty() || reads.reader.as_mut().is_some_and(DirectReader::is_ready))
    }

    /// Delivers the results of the reads that have ended.
    pub(crate) fn finish_direct_reads(&mut self, now: Nanos, sink: &mut impl FnMut(Report)) {
        let Some(Reads { reader, started, done, .. }) = &mut self.direct.reads else { return };
        reader.iter_mut().for_each(|reader| reader.reap(done));
        // A server that is running now was running during all these reads. Its successor would not update the old map.
        let mut running = None;
        for (tag, mut result) in done.drain(..done.len().min(RESULTS_MAX)) {
            if let Some((token, since)) = started.remove(&tag)
                && let Some(conn) = self.conns[index(token)].as_mut().filter(|conn| conn.token == token)
                && (running == Some(token) || is_peer_running(conn))
                && let Some(import) = import_of(conn)
            {
                running = Some(token);
                if let DiskDone::Data(data) = &result
                    && !data.is_empty()
                    && import.load.record(since, now, data.len() as u32)
                {
                    self.timers.insert((now + REPORT_INTERVAL, Timer::DirectReads(token)));
                }
                self.polling.note_local_activity();
            } else {
                result = unavailable();
            }
            sink(Report::Input(Input::Disk(tag, result)));
        }
    }

    pub(in crate::links) fn report_direct_reads(&mut self, token: u64) {
        if let Some(conn) = self.conn_mut(token) {
            // A server that has stopped reading must not make the queue grow.
            let is_stalled = conn.wants_write;
            if let Some(totals) = import_of(conn).map(|import| import.load.take()).filter(|_| !is_stalled) {
                self.send_direct_message(token, DirectMsg::Report(totals));
            }
        }
    }

    fn send_direct_message(&mut self, token: u64, direct: DirectMsg) {
        if let Some(conn) = self.conn_mut(token) {
            conn.queue.push(message(direct).encode());
            self.mark_dirty(token);
        }
    }
}
