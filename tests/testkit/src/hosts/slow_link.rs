//! Simulates a slow link with a transparent TCP proxy that adds latency and limits bandwidth.
//!
//! nftables redirects the host's new incoming and outgoing connections to the proxy, which looks up the original
//! destination and connects to it. The proxy's own connections carry a firewall mark and are not redirected, nor are
//! existing connections. A connect succeeds as soon as the proxy accepts it, so an unreachable peer shows up as a
//! closed connection.

use super::links::run_with_input;
use super::namespaces::Namespaces;
use anyhow::{Context, Result, bail};
use nix::sys::socket::sockopt::{Mark, OriginalDst};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, connect, getsockopt, setsockopt, socket};
use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The port on which the proxy listens.
const PORT: u16 = 2;
/// The firewall mark of the proxy's own connections.
const MARK: u32 = 0x510;
/// The line that the proxy prints once it is listening.
pub(super) const READY: &str = "slow link proxy is ready";
/// The size of each read, and the number of buffers queued per direction of a connection.
const BUFFER_SIZE: usize = 64 << 10;
const QUEUE_LENGTH: usize = 256;

/// The latency and bandwidth of a slow link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowLink {
    /// The added latency in each direction.
    pub delay: Duration,
    /// The bandwidth in each direction, shared by all connections. 0 means unlimited.
    pub bytes_per_s: u64,
}

impl SlowLink {
    pub(super) fn arguments(self) -> [OsString; 2] {
        [self.delay.as_micros().to_string().into(), self.bytes_per_s.to_string().into()]
    }
}

/// Redirects the host's new TCP connections to the proxy.
pub(super) fn redirect(space: &Namespaces) -> Result<()> {
    let rules = format!(
        "table ip slow {{
            chain made_here {{
                type nat hook output priority -100; policy accept;
                meta mark {MARK} accept
                oifname \"eth0\" meta l4proto tcp redirect to :{PORT}
            }}
            chain made_elsewhere {{
                type nat hook prerouting priority -100; policy accept;
                iifname \"eth0\" meta l4proto tcp redirect to :{PORT}
            }}
        }}"
    );
    run_with_input(space.network_command("nft").args(["-f", "-"]), &rules)
}

/// Implements `host-slow-link MICROSECONDS BYTES-PER-SECOND`, which proxies connections until it is killed.
pub fn serve(slow: SlowLink) -> Result<ExitCode> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).context("failed to bind the slow link proxy")?;
    println!("{READY}");
    let limiters = [Arc::new(RateLimiter::new(slow)), Arc::new(RateLimiter::new(slow))];
    for inner in listener.incoming() {
        let inner = inner.context("failed to accept a connection")?;
        let limiters = limiters.clone();
        std::thread::spawn(move || {
            // If the destination is unreachable, closing the connection is the only way to report it.
            if let Ok(outer) = connect_upstream(&inner) {
                proxy(inner, outer, limiters);
            }
        });
    }
    Ok(ExitCode::SUCCESS)
}

/// A slow link to one address, which needs no namespaces. It runs until the process exits.
pub struct Relay {
    pub address: SocketAddr,
    limiters: [Arc<RateLimiter>; 2],
}

impl Relay {
    pub fn start(to: SocketAddr, slow: SlowLink) -> Result<Relay> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let limiters = [(); 2].map(|()| Arc::new(RateLimiter::new(slow)));
        let relay = Relay { address: listener.local_addr()?, limiters: limiters.clone() };
        std::thread::spawn(move || {
            for inner in listener.incoming().flatten() {
                if let Ok(outer) = TcpStream::connect(to) {
                    proxy(inner, outer, limiters.clone());
                }
            }
        });
        Ok(relay)
    }

    /// A link that is cut delivers nothing, and reports nothing to either end.
    pub fn set_cut(&self, is_cut: bool) {
        self.limiters.iter().for_each(|limiter| limiter.is_cut.store(is_cut, Ordering::Relaxed));
    }

    /// Returns the bytes of TCP payload so far, in both directions.
    pub fn carried(&self) -> u64 {
        self.limiters.iter().map(|limiter| limiter.carried.load(Ordering::Relaxed)).sum()
    }
}

/// Connects to the original destination of a redirected connection.
fn connect_upstream(inner: &TcpStream) -> Result<TcpStream> {
    let original = getsockopt(inner, OriginalDst)?;
    let to = SocketAddrV4::new(Ipv4Addr::from(u32::from_be(original.sin_addr.s_addr)), u16::from_be(original.sin_port));
    if to.port() == PORT {
        bail!("refusing to proxy a connection to the proxy itself");
    }
    let socket = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&socket, Mark, &MARK)?;
    use std::os::fd::AsRawFd;
    connect(socket.as_raw_fd(), &SockaddrIn::from(to))?;
    Ok(TcpStream::from(socket))
}

/// Starts forwarding data in both directions.
fn proxy(inner: TcpStream, outer: TcpStream, limiters: [Arc<RateLimiter>; 2]) {
    let _ = (inner.set_nodelay(true), outer.set_nodelay(true));
    let (Ok(inner_too), Ok(outer_too)) = (inner.try_clone(), outer.try_clone()) else { return };
    let [there, back] = limiters;
    forward(inner, outer_too, there);
    forward(outer, inner_too, back);
}

/// Forwards one direction of a connection, with a reader thread and a writer thread that applies the delay.
fn forward(mut from: TcpStream, to: TcpStream, limiter: Arc<RateLimiter>) {
    let (send, receive) = sync_channel(QUEUE_LENGTH);
    let delay = limiter.slow.delay;
    std::thread::spawn(move || deliver(to, &receive, &limiter));
    std::thread::spawn(move || {
        loop {
            let mut piece = vec![0; BUFFER_SIZE];
            // A read error is forwarded as the end of the stream.
            let n = from.read(&mut piece).unwrap_or(0);
            piece.truncate(n);
            if !enqueue(&send, (Instant::now() + delay, piece)) || n == 0 {
                return;
            }
        }
    });
}
fn enqueue(send: &SyncSender<(Instant, Vec<u8>)>, piece: (Instant, Vec<u8>)) -> bool {
    send.send(piece).is_ok()
}
fn deliver(mut to: TcpStream, pieces: &Receiver<(Instant, Vec<u8>)>, limiter: &RateLimiter) {
    while let Ok((at, piece)) = pieces.recv() {
        let at = at.max(limiter.reserve(piece.len()));
        std::thread::sleep(at.saturating_duration_since(Instant::now()));
        while limiter.is_cut.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(50));
        }
        limiter.carried.fetch_add(piece.len() as u64, Ordering::Relaxed);
        if piece.is_empty() || to.write_all(&piece).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Write);
}

/// The bandwidth limit that all connections in one direction share.
struct RateLimiter {
    slow: SlowLink,
    idle_at: Mutex<Instant>,
    is_cut: AtomicBool,
    carried: AtomicU64,
}
impl RateLimiter {
    fn new(slow: SlowLink) -> RateLimiter {
        RateLimiter { slow, idle_at: Mutex::new(Instant::now()), is_cut: false.into(), carried: 0.into() }
    }
    /// Reserves bandwidth for `bytes` and returns the time at which they have been transmitted.
    fn reserve(&self, bytes: usize) -> Instant {
        let mut free = self.idle_at.lock().unwrap_or_else(PoisonError::into_inner);
        let nanos = (bytes as u64).saturating_mul(1_000_000_000).checked_div(self.slow.bytes_per_s).unwrap_or(0);
        *free = (*free).max(Instant::now()) + Duration::from_nanos(nanos);
        *free
    }
}
