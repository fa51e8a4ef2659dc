//! Keeps restores and incoming mirrors out of the space that is reserved for guests.
//!
//! The chunk servers cannot tell these writers from guests, so each limits itself. The leader's figures lag behind the writes. A
//! writer therefore counts its own bytes, and takes only a share of the space that the leader reports, because other writers see
//! the same figure. It then waits until the figures include its writes. The shares shrink as the reserve comes closer.
//!
//! The limit is the space of the cluster for the file's layout, and not that of the servers of one chunk. While that space lasts,
//! enough failure domains are above their reserves, and a chunk on a full server moves to them, for this writer as for a guest.

use super::guard::Accuracy;
use super::reports::Poller;
use super::{Estimate, REMEDY};
use anyhow::Result;
use capacity::Capacity;
use session::error::ErrorKind;
use session::link::Link;
use session::observer::Observer;
use std::time::{Duration, Instant};
use types::Layout;
use wire::space::SpaceReport;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval while the leader's release has no reserve.
const UNSUPPORTED_INTERVAL: Duration = Duration::from_secs(60);
/// The leader knows of a completed write after this long, which is two heartbeats of its servers.
const REPORT_LAG: Duration = Duration::from_secs(1);
/// This many writers can take their shares of the same figure without exceeding it.
const SHARES: u64 = 4;
/// A share is at least the reserve divided by this, so that the last bytes do not take long.
const RESERVE_STEPS: u64 = 8;
const SHARE_MIN: u64 = 1 << 20;

/// The space for one layout, in bytes of data.
#[derive(Clone, Copy, Debug)]
struct Room {
    free: u64,
    reserve: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Write,
    /// The figures must first include the earlier writes.
    Wait,
    Stop,
}

impl Room {
    /// Returns `None` if too few servers are running to take any write. The write then waits for them, or fails by itself.
    fn of(report: &SpaceReport, layout: &Layout) -> Option<Room> {
        let capacity = Capacity::of(report, layout);
        let room = Room { free: capacity.free_for_background, reserve: capacity.free_in_guest_reserve() };
        (!capacity.lacks_domains).then_some(room)
    }

    /// Decides on a write of `bytes`, after `unreported` ones that the figures may not include.
    fn step(self, unreported: u64, bytes: u64) -> Step {
        let share = (self.free / SHARES).max(self.reserve / RESERVE_STEPS).max(SHARE_MIN).min(self.free);
        match unreported {
            0 if bytes <= self.free => Step::Write,
            0 => Step::Stop,
            _ if unreported.saturating_add(bytes) <= share => Step::Write,
            _ => Step::Wait,
        }
    }
}

/// What a writer does at the reserve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AtReserve {
    Fail,
    /// It warns, and continues when there is space.
    Wait,
}

impl AtReserve {
    /// A restore keeps its work while a user can make room. Otherwise it gives its space back, which
    /// repairs may need.
    pub fn of_restore(observer: &dyn Observer) -> AtReserve {
        if observer.can_ask() { AtReserve::Wait } else { AtReserve::Fail }
    }
}

/// Admits the writes of one restore or transfer.
pub struct Reserve {
    poller: Poller,
    at_reserve: AtReserve,
    layout: Layout,
    /// The bytes that have yet to be written, at most.
    remaining: u64,
    report: Option<SpaceReport>,
    room: Option<Room>,
    next_poll: Instant,
    /// The bytes that were admitted since the last wait.
    unreported: u64,
    /// Why the writer has stopped for good.
    failure: Option<String>,
}

impl Reserve {
    /// It contacts the leader only at the first write.
    pub fn new(link: &Link, at_reserve: AtReserve) -> Reserve {
        Reserve {
            poller: Poller::of(link),
            at_reserve,
            layout: Layout::default(),
            remaining: 0,
            report: None,
            room: None,
            next_poll: Instant::now(),
            unreported: 0,
            failure: None,
        }
    }

    /// Announces up to `bytes` for files with this layout. Only the messages depend on that amount.
    pub fn expect(&mut self, layout: Layout, bytes: u64) {
        // Data is written as replicas, and encoded only later.
        self.layout = layout.with_encoding(None);
        self.remaining = bytes;
        self.update_room();
    }

    /// Whether [`Self::admit`] has failed at the reserve. All earlier writes have completed then.
    pub fn is_reached(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns once `bytes` may be written. `finish_writes` waits for all writes that were admitted earlier.
    pub fn admit(
        &mut self,
        bytes: u64,
        observer: &dyn Observer,
        mut finish_writes: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        let mut stops = 0u64;
        loop {
            if let Some(failure) = &self.failure {
                return Err(ErrorKind::NoSpace.error(failure));
            }
            if Instant::now() >= self.next_poll {
                self.poll();
            }
            match self.room.map_or(Step::Write, |room| room.step(self.unreported, bytes)) {
                Step::Write => break,
                Step::Wait => finish_writes()?,
                Step::Stop => {
                    stops += 1;
                    // The first figure may be from a new leader that has not heard from all servers.
                    if stops == 2 {
                        self.stop(bytes, observer)?;
                    }
                    self.poller.forget_settings();
                }
            }
            observer.check_cancelled()?;
            std::thread::sleep(REPORT_LAG);
            self.unreported = 0;
            self.poll();
        }
        if stops >= 2 {
            observer.status("there is space again; continuing");
        }
        self.unreported = self.unreported.saturating_add(bytes);
        self.remaining = self.remaining.saturating_sub(bytes);
        Ok(())
    }

    fn stop(&mut self, bytes: u64, observer: &dyn Observer) -> Result<()> {
        let rest = self.remaining.max(bytes);
        let lacking = self.report.as_ref().map_or(0, |all| Estimate::for_new_data(all, &self.layout, rest).lacking());
        let text = format!(
            "the cluster's remaining space is reserved for guests, and {} of disk space is lacking. {REMEDY}",
            Accuracy::UpTo.describe(lacking)
        );
        if self.at_reserve == AtReserve::Fail {
            return Err(ErrorKind::NoSpace.error(&*self.failure.insert(text)));
        }
        observer.warn(&format!("{text}. This command then continues by itself; Ctrl-C discards what it has written"));
        Ok(())
    }

    fn poll(&mut self) {
        let mut interval = POLL_INTERVAL;
        match self.poller.poll() {
            Ok(Some(report)) => self.report = Some(report),
            Ok(None) => {
                self.report = None;
                interval = UNSUPPORTED_INTERVAL;
            }
            // Without a leader, no chunk is created either.
            Err(error) => tracing::debug!("the free space is unknown: {error:#}"),
        }
        self.next_poll = Instant::now() + interval;
        self.update_room();
    }

    fn update_room(&mut self) {
        self.room = self.report.as_ref().and_then(|report| Room::of(report, &self.layout));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::CsId;
    use wire::space::{ServerSpace, ServerState};

    const MIB: u64 = 1 << 20;
    const RESERVE: u64 = 64 * MIB;

    /// Lets infinitely fast writers of `size` bytes each act on the same figure, which changes only when all of them wait. Returns
    /// the bytes that they have written, and the number of waits.
    fn race(writers: usize, size: u64, free: u64) -> (u64, usize) {
        let mut written = vec![0; writers];
        for waits in 0.. {
            let before = written.iter().sum::<u64>();
            let room = Room { free: free.saturating_sub(before), reserve: RESERVE };
            for own in &mut written {
                let start = *own;
                while *own < size && room.step(*own - start, MIB) == Step::Write {
                    *own += MIB;
                }
            }
            if written.iter().sum::<u64>() == before {
                return (before, waits - 1);
            }
        }
        unreachable!("the writers stop")
    }

    #[test]
    fn a_single_writer_gets_all_the_space_and_none_of_the_reserve() {
        assert_eq!(race(1, 1000 * MIB, 1000 * MIB).0, 1000 * MIB);
        let (written, waits) = race(1, 2000 * MIB, 1000 * MIB);
        assert_eq!(written, 1000 * MIB);
        assert!(waits < 20, "{waits}");
    }

    #[test]
    fn a_writer_far_from_the_reserve_never_waits() {
        assert_eq!(race(1, 250 * MIB, 1000 * MIB), (250 * MIB, 0));
    }

    #[test]
    fn several_writers_leave_most_of_the_reserve() {
        for writers in 2..=SHARES as usize {
            for free in (1..600).map(|mib| mib * MIB) {
                let written = race(writers, u64::MAX, free).0;
                assert!((free..=free + RESERVE * 3 / 8).contains(&written), "{writers} {free} {written}");
            }
        }
    }

    #[test]
    fn only_figures_that_include_all_writes_stop_a_writer() {
        let room = Room { free: 4096, reserve: RESERVE };
        assert_eq!([room.step(0, 4096), room.step(1, 4096), room.step(0, 4097)], [Step::Write, Step::Wait, Step::Stop]);
    }

    /// Each host has one server, with this much space above its reserve, or is down.
    fn free_with(hosts: &[Option<u64>]) -> Option<u64> {
        let server = |(id, free): (u32, &Option<u64>)| ServerSpace {
            cs: CsId(id),
            host: format!("h{id}"),
            site: Some(Default::default()),
            state: if free.is_some() { ServerState::Available } else { ServerState::Unreachable },
            capacity: 1000,
            allocated: Some(900 - free.unwrap_or(0)),
            margin: 50,
            guest_reserve: 50,
            replicas: 1,
        };
        let report = SpaceReport { servers: (1..).zip(hosts).map(server).collect(), ..SpaceReport::default() };
        Room::of(&report, &Layout { norm: 3, min: 2, domain: 1, ..Layout::default() }).map(|room| room.free)
    }

    #[test]
    fn one_full_server_stops_a_writer_only_if_no_other_can_take_its_replicas() {
        assert_eq!(free_with(&[Some(100), Some(100), Some(0)]), Some(0));
        assert_eq!(free_with(&[Some(100), Some(100), Some(100), Some(0)]), Some(100));
    }

    #[test]
    fn servers_that_are_down_are_no_lack_of_space() {
        assert_eq!(free_with(&[Some(100), Some(100), None]), Some(100));
        assert_eq!(free_with(&[Some(100), None, None]), None);
    }
}
