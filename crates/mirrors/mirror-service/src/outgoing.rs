//! Sends a mirror's requests and streams, limits their rate, and records their progress and their result.

use crate::channel::{Channel, PAYLOAD_MAX, POLL_INTERVAL, Writer, check_progress, keep_session, supervise};
use crate::properties::Properties;
use crate::site::ClusterSite;
use crate::store::AttemptRecord;
use crate::{Local, members, peers};
use anyhow::{Result, ensure};
use mirror::{Attempt, Failure, Frame, Progress, Refusal, Reply, Request, Side, Site, Transfer};
use session::link::Link;
use session::observer::Observer;
use session::records::Record;
use std::io::{self, BufWriter, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};
use types::rate_limit::TokenBucket;
use types::{InodeId, Nanos};
use volume_admin::snapshots::send::{Selection, send_announced};
use volume_admin::volumes::{self, backups, inventory::data_bytes};
use wire::volume::mirrors::MirrorEvent;

const BURST_MS: u64 = 100;
const FIRST_PROGRESS_DELAY: Duration = Duration::from_secs(1);
/// Each record of the progress is a commit.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CAUSE_MAX: usize = 1000;

/// Connects the thread of a stream with the one that holds the mirror's lock.
#[derive(Default)]
struct Meter {
    done: AtomicU64,
    total: AtomicU64,
    sent: AtomicU64,
    is_aborted: AtomicBool,
}

impl Observer for Meter {
    fn progress(&self, _: &'static str, done: u64, total: u64) {
        self.done.store(done, Relaxed);
        self.total.store(total, Relaxed);
    }

    fn is_cancelled(&self) -> bool {
        self.is_aborted.load(Relaxed)
    }
}

struct DataFrames<'a> {
    writer: Writer,
    meter: &'a Meter,
    rate: Option<u64>,
    bucket: TokenBucket<BURST_MS>,
}

impl Write for DataFrames<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = &bytes[..bytes.len().min(PAYLOAD_MAX)];
        if let Some(cost) = self.rate.and_then(|rate| (part.len() as u64 * 1_000_000_000).checked_div(rate)) {
            self.bucket.spend(host::clock::now(), Nanos(cost));
            while let Some(until) = self.bucket.blocked_until(host::clock::now()).filter(|_| !self.meter.is_cancelled())
            {
                std::thread::sleep(Duration::from_nanos(until.since(host::clock::now()).0).min(POLL_INTERVAL));
            }
        }
        self.writer.send(&Frame::Data, part)?;
        self.meter.sent.fetch_add(part.len() as u64, Relaxed);
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn save_attempt(link: &mut Link, ino: InodeId, attempt: &Attempt) -> Result<()> {
    AttemptRecord::write(link, ino, attempt)
}

/// A conflict needs an operator, so it is reported at once. Any other failure is reported only if it `is_lasting`.
fn failure_of(error: &anyhow::Error, is_lasting: bool) -> Failure {
    let is_conflict = error.downcast_ref().is_some_and(Refusal::is_conflict);
    let cause = format!("{error:#}").chars().take(CAUSE_MAX).collect();
    Failure { cause, is_conflict, is_reported: is_lasting || is_conflict }
}

/// Release 0.4 takes a change for another mirror, or closes the connection.
fn explain_refused_change(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        Some(Refusal::NameTaken) => anyhow::anyhow!(
            "the mirror's volumes have changed, which the peer does not accept; upgrade it, or undelete the deleted volumes"
        ),
        Some(_) => error,
        None => {
            error.context("the change of the volumes has failed, as it also does if the peer still runs release 0.4")
        }
    }
}

/// Interrupts the stream of a joining volume.
#[derive(Debug, thiserror::Error)]
#[error("the next recovery point is due")]
struct PointDue;

impl ClusterSite<'_> {
    pub fn call_peer(&mut self, request: Request) -> Result<Reply> {
        if self.channel.is_none() {
            let (name, link) = (self.stored.peer.clone(), self.link()?);
            let peer = peers::get(link, Some(&name))?.paired()?;
            self.channel = Some(Channel::dial(link, &name, &peer.addresses, &peer.key()?)?);
        }
        let is_change = request
            .opening()
            .is_some_and(|(offer, joining)| offer.volumes != self.stored.volumes || joining != self.stored.joining);
        let frame = Frame::Request { mirror: self.name.clone(), request };
        let (link, channel) = self.connections()?;
        match channel
            .call(link, &frame)
            .map_err(|error| if is_change { explain_refused_change(error) } else { error })?
        {
            Frame::Reply(reply) => Ok(reply),
            _ => Err(Refusal::Unexpected.into()),
        }
    }

    /// Returns false if the deadline has ended the stream and the connection.
    pub fn send_stream(&mut self, transfer: Transfer, deadline: Option<Instant>) -> Result<bool> {
        let missing = Refusal::Missing(self.stored.name_of(&transfer.volume).into());
        let (volume, _) = self.find(&transfer.volume)?.ok_or(missing)?;
        let (Local { engines, at, observer }, ino, rate) = (self.local, self.ino, self.stored.settings.rate);
        let (snapshot, base) = (members::name_of(transfer.snapshot), transfer.base.map(members::name_of));
        let selection =
            Selection { volume: &volume, snapshot: &snapshot, from: base.as_deref(), resume: transfer.offset };
        let request = Frame::Request { mirror: self.name.clone(), request: Request::Transfer(transfer.clone()) };
        let (mut attempt, meter) = (self.attempt.clone(), Meter { sent: self.attempt.sent.into(), ..Meter::default() });
        let mut sources = Vec::new();
        for member in Vec::from_iter(self.stored.all_members().cloned()) {
            sources.extend(self.find(&member)?.map(|(_, ino)| ino));
        }
        let (link, channel) = self.connections()?;
        let mut next_space_check = Instant::now() + SPACE_CHECK_INTERVAL;
        let frames = DataFrames { writer: channel.writer.clone(), meter: &meter, rate, bucket: TokenBucket::default() };
        let source = volumes::get(link, &volume)?;
        let properties = Properties::of(link, &source)?;
        let whole = transfer.base.is_none().then_some(source);
        let work = || {
            let writer = frames.writer.clone();
            writer.send(&request, &[])?;
            writer.describe(&properties)?;
            // The amount serves only the receiver's messages.
            if let Some(bytes) = whole.as_ref().and_then(|file| data_bytes(at, file).ok()) {
                writer.announce(bytes)?;
            }
            let output = BufWriter::with_capacity(PAYLOAD_MAX, frames);
            send_announced(engines, at, &selection, output, &meter, |bytes| Ok(writer.announce(bytes)?))
        };
        let mut next_record = Instant::now() + FIRST_PROGRESS_DELAY;
        let (mut position, mut advanced_at) = ((0, 0), Instant::now());
        let idle = || {
            observer.check_cancelled()?;
            ensure!(channel.poll(Duration::ZERO)?.is_none(), Refusal::Unexpected);
            let (done, total) = (meter.done.load(Relaxed), meter.total.load(Relaxed));
            // A stream that has sent nothing yet would never advance.
            ensure!(deadline.is_none_or(|time| Instant::now() < time) || done <= transfer.offset, PointDue);
            let latest = (done, meter.sent.load(Relaxed));
            if latest != position {
                (position, advanced_at) = (latest, Instant::now());
            }
            check_progress(advanced_at)?;
            if Instant::now() >= next_space_check {
                next_space_check = Instant::now() + SPACE_CHECK_INTERVAL;
                // The leader drops the snapshots of a mirror whose transfer has failed.
                ensure!(
                    !backups::endangers_writes(link, &sources)?,
                    "the primary cluster is nearly full, so the mirror's snapshots would make the guest's writes fail; free some space"
                );
            }
            if total > 0 {
                observer.progress("sending", done, total);
            }
            if Instant::now() >= next_record {
                next_record = Instant::now() + PROGRESS_INTERVAL;
                attempt.progress = Some(Progress { volume: volume.clone(), done, total });
                attempt.sent = meter.sent.load(Relaxed);
                // An earlier failure is over, even if this transfer takes days.
                attempt.failure.take_if(|_| done > transfer.offset);
                save_attempt(link, ino, &attempt)?;
            }
            keep_session(link)
        };
        let result = supervise(work, idle, || {
            meter.is_aborted.store(true, Relaxed);
            channel.close();
        });
        observer.end_progress();
        // The reader knows why a write has failed.
        let result =
            result.map_err(|e| if meter.is_cancelled() { e } else { channel.poll(POLL_INTERVAL).err().unwrap_or(e) });
        self.attempt.sent = meter.sent.load(Relaxed);
        if result.as_ref().is_err_and(|error| error.is::<PointDue>()) {
            self.channel = None;
            return Ok(false);
        }
        result.map(|()| true)
    }

    /// Runs steps that contact the peer, and records their result. The event log gets only the failures that last.
    pub fn record(side: &mut Side<Self>, steps: fn(&mut Side<Self>) -> Result<()>) -> Result<()> {
        let (host, ino) = (session::node::name(side.site.local.at)?, side.site.ino);
        let failure = side.site.attempt.failure.take();
        let was_reported = failure.as_ref().is_some_and(|failure| failure.is_reported);
        side.site.attempt = Attempt { host, started: side.site.now(), failure, ..Attempt::default() };
        let result = steps(side);
        let site = &mut side.site;
        if result.is_err() && site.local.observer.is_cancelled() {
            return result;
        }
        let is_lasting = was_reported || site.status().is_overdue();
        site.attempt.failure = result.as_ref().err().map(|error| failure_of(error, is_lasting));
        site.attempt.ended = Some(site.now());
        let attempt = site.attempt.clone();
        let saved = site.link().and_then(|link| save_attempt(link, ino, &attempt));
        match attempt.failure {
            _ if saved.is_err() => {}
            Some(Failure { cause, is_reported: true, .. }) if !was_reported => {
                site.report(|mirror| MirrorEvent::Failed { mirror, cause })
            }
            None if was_reported => site.report(|mirror| MirrorEvent::Recovered { mirror }),
            _ => {}
        }
        result.and(saved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;

    #[test]
    fn the_event_log_gets_conflicts_at_once_and_other_failures_only_if_they_last() {
        for (error, is_lasting, expected) in [
            (anyhow!(Refusal::BothPrimary).context("peer refuses"), false, (true, true)),
            (anyhow!(Refusal::Changed("v".into())), false, (false, false)),
            (anyhow!("unreachable"), false, (false, false)),
            (anyhow!("unreachable"), true, (false, true)),
        ] {
            let failure = failure_of(&error, is_lasting);
            assert_eq!((failure.is_conflict, failure.is_reported), expected, "{error:#}");
        }
        assert_eq!(failure_of(&anyhow!("é".repeat(5000)), false).cause, "é".repeat(CAUSE_MAX));
    }
}
