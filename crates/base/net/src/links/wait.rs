//! Waits for events: by polling if a local peer is likely to send one soon, and otherwise in epoll.

use super::{Event, Links, OTHER};
use host::clock;
use rustix::event::{Timespec, epoll};
use rustix::io::Errno;
use std::io;
use std::mem::MaybeUninit;
use types::Nanos;

const MAX_EVENTS: usize = 256;

impl Links {
    /// Waits for up to `limit` (indefinitely if `None`) and appends the events to `out`.
    pub(crate) fn wait(&mut self, limit: Option<Nanos>, out: &mut Vec<Event>) -> io::Result<()> {
        let may_sleep = limit != Some(Nanos::ZERO);
        self.check_rings(false, out);
        if may_sleep && out.is_empty() {
            if self.poll(out)? {
                return Ok(());
            }
            self.check_rings(true, out);
        }
        self.wait_in_epoll(limit, out)
    }

    /// Returns true if polling has found events.
    fn poll(&mut self, out: &mut Vec<Event>) -> io::Result<bool> {
        let start = clock::now();
        let Some(until) = self.polling.start(start, || self.run_queue.has_spare_cpu()) else { return Ok(false) };
        let mut now = start;
        while out.is_empty() && now < until {
            self.find_ready_rings(out);
            self.wait_in_epoll(Some(Nanos::ZERO), out)?;
            now = clock::now();
        }
        self.stats.polled_nanos += now.since(start).0;
        self.polling.finish(!out.is_empty());
        Ok(!out.is_empty())
    }

    fn wait_in_epoll(&mut self, limit: Option<Nanos>, out: &mut Vec<Event>) -> io::Result<()> {
        let (limit, polled) = (if out.is_empty() { limit } else { Some(Nanos::ZERO) }, out.len());
        // Round up to whole milliseconds, which older kernels require, so that the wait is never too short.
        let limit = limit
            .map(|n| n.0.div_ceil(1_000_000).min(3_600_000))
            .map(|ms| Timespec { tv_sec: (ms / 1000) as i64, tv_nsec: (ms % 1000) as i64 * 1_000_000 });
        let mut buffer = [MaybeUninit::<epoll::Event>::uninit(); MAX_EVENTS];
        let events = match epoll::wait(&self.epoll, &mut buffer[..], limit.as_ref()) {
            Ok((events, _)) => events,
            Err(Errno::INTR) => return Ok(()),
            Err(e) => return Err(io::Error::new(e.kind(), format!("epoll_wait failed: {e}"))),
        };
        let gone = epoll::EventFlags::HUP | epoll::EventFlags::ERR | epoll::EventFlags::RDHUP;
        out.extend(events.iter().map(|e| {
            let flags = e.flags;
            Event {
                token: e.data.u64(),
                read: flags.intersects(epoll::EventFlags::IN | gone),
                write: flags.intersects(epoll::EventFlags::OUT | gone),
                is_hung_up: flags.intersects(gone),
            }
        }));
        out[polled..].iter_mut().for_each(|event| self.on_wake_up(event));
        if out[polled..].iter().any(|event| event.token == OTHER) {
            self.polling.note_local_activity();
        }
        Ok(())
    }
}
