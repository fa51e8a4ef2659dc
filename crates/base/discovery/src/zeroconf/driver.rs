//! The I/O loops for browsing a link for clusters, and for announcing a metadata server while it runs.

use super::browser::Browser;
use super::multicast::{Interface, Multicast, interfaces};
use super::responder::{Responder, Service};
use crate::Candidate;
use host::wake::Waker;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The interval at which queries are repeated. A packet may be lost, and a responder does not multicast a record twice
/// within a second.
const QUERY_INTERVAL: Duration = Duration::from_millis(1050);
/// The delay before querying the missing details of a service, which may already be on their way.
const FOLLOW_UP_DELAY: Duration = Duration::from_millis(150);
/// The interval at which the list of interfaces is checked for changes.
const INTERFACE_SCAN_INTERVAL: Duration = Duration::from_secs(60);
/// The delay between the first and the second announcement (RFC 6762, section 8.3).
const REANNOUNCE_DELAY: Duration = Duration::from_secs(1);

/// Browses for clusters until the deadline `until`, or until `enough` returns true for those found so far. The error is
/// a message for the user.
pub fn browse(until: Instant, mut enough: impl FnMut(&[Candidate]) -> bool) -> Result<Vec<Candidate>, String> {
    let why = |e: io::Error| {
        format!(
            "multicast discovery failed: {e}; zeroconf needs a network with multicast, so use DNS records or \
             a bootstrap list instead"
        )
    };
    let net = interfaces(None).and_then(Multicast::open).map_err(why)?;
    let mut browser = Browser::default();
    let (mut next_query, mut follow_up) = (Instant::now(), None);
    loop {
        let now = Instant::now();
        if now >= next_query || follow_up.is_some_and(|m| now >= m) {
            net.send(&browser.build_query()).map_err(why)?;
            (next_query, follow_up) = (now + QUERY_INTERVAL, None);
        }
        if now >= until {
            return Ok(browser.clusters());
        }
        let next = until.min(next_query).min(follow_up.unwrap_or(until));
        let heard = net.receive(next, None).map_err(why)?;
        if heard.is_empty() {
            continue;
        }
        for h in heard {
            browser.on_packet(&h.bytes, h.scope);
        }
        let found = browser.clusters();
        if enough(&found) {
            return Ok(found);
        }
        if browser.is_incomplete() && follow_up.is_none() {
            follow_up = Some(Instant::now() + FOLLOW_UP_DELAY);
        }
    }
}

/// Announces a metadata server. Dropping it sends a goodbye packet.
pub struct Announcement {
    stop: Arc<AtomicBool>,
    waker: Waker,
    thread: Option<JoinHandle<()>>,
}

impl Announcement {
    /// Starts the announcement on its own thread, which sleeps between queries. It logs the interfaces in use, or the reason
    /// why announcing is not possible.
    pub fn start(service: Service) -> io::Result<Announcement> {
        let (stop, waker) = (Arc::new(AtomicBool::new(false)), Waker::new()?);
        let mut speaker =
            Announcer { stop: stop.clone(), waker: waker.clone(), service, started: Instant::now(), last_logged: None };
        let thread = std::thread::Builder::new().name("zeroconf".into()).spawn(move || speaker.run())?;
        Ok(Announcement { stop, waker, thread: Some(thread) })
    }
}
impl Drop for Announcement {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        self.waker.wake();
        if let Some(t) = self.thread.take() {
            // If the thread panicked, no goodbye is sent.
            let _ = t.join();
        }
    }
}

struct Announcer {
    stop: Arc<AtomicBool>,
    waker: Waker,
    service: Service,
    started: Instant,
    /// The last line logged, so that it is not repeated every minute.
    last_logged: Option<String>,
}

impl Announcer {
    fn run(&mut self) {
        while !self.is_stopped() {
            let opened = interfaces(Some(self.service.address.ip())).and_then(|l| Ok((l.clone(), Multicast::open(l)?)));
            let ended = opened.and_then(|(links, net)| {
                let names: Vec<&str> = links.iter().map(|l| l.name.as_str()).collect();
                self.log_once(format!("announced by multicast on {}", names.join(" and ")));
                self.serve(&links, &net)
            });
            if let Err(e) = ended {
                self.log_once(format!(
                    "failed to announce by multicast ({e}); clients must find this server through DNS, a \
                     bootstrap list or -b"
                ));
                self.sleep(INTERFACE_SCAN_INTERVAL);
            }
        }
    }
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }
    fn log_once(&mut self, line: String) {
        if self.last_logged.as_ref() != Some(&line) {
            tracing::info!("{line}");
            self.last_logged = Some(line);
        }
    }
    fn sleep(&self, time: Duration) {
        let until = Instant::now() + time;
        let mut fds = [rustix::event::PollFd::new(&self.waker, rustix::event::PollFlags::IN)];
        let most = rustix::event::Timespec { tv_sec: time.as_secs().cast_signed(), tv_nsec: 0 };
        while !self.is_stopped() && Instant::now() < until {
            let _ = rustix::event::poll(&mut fds, Some(&most));
        }
    }
    /// Responds to queries until the server stops or its interfaces change.
    fn serve(&mut self, links_then: &[Interface], net: &Multicast) -> io::Result<()> {
        let ip = self.service.address.ip();
        let mut responder = Responder::new(&self.service);
        net.send(&responder.announcement(false, self.started.elapsed()))?;
        let mut second = Some(Instant::now() + REANNOUNCE_DELAY);
        let mut next_scan = Instant::now() + INTERFACE_SCAN_INTERVAL;
        while !self.is_stopped() {
            let heard = net.receive(second.unwrap_or(next_scan), Some(self.waker.as_fd()))?;
            let now = Instant::now();
            for h in heard {
                // Ignore send errors, because the querier will retry.
                let _ = match responder.answer(&h.bytes, h.from.port(), self.started.elapsed()) {
                    Some(r) if r.unicast => net.reply(&r.bytes, &h),
                    Some(r) => net.send(&r.bytes),
                    None => Ok(()),
                };
            }
            if second.is_some_and(|s| now >= s) {
                second = None;
                net.send(&responder.announcement(false, self.started.elapsed()))?;
            }
            if now >= next_scan {
                next_scan = now + INTERFACE_SCAN_INTERVAL;
                if interfaces(Some(ip))? != links_then {
                    return Ok(());
                }
            }
        }
        net.send(&responder.announcement(true, self.started.elapsed()))
    }
}
