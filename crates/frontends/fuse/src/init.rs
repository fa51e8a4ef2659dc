//! The INIT handshake, which negotiates the protocol version and features with the kernel.

use crate::abi;
use crate::flags::init as bit;
use crate::queue::{Queue, QueueError};
use crate::reply::Reply;
use crate::request::{Init, Op, ParseOptions};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::time::Timespec;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// The maximum number of pages per request if MAX_PAGES is not negotiated.
const OLD_MAX_PAGES: u32 = 32;
/// Features that are enabled whenever the kernel offers them, because they cost nothing or this crate relies on them.
const BASE_FEATURES: u64 = bit::ASYNC_READ
    | bit::BIG_WRITES
    | bit::MAX_PAGES
    | bit::PARALLEL_DIROPS
    | bit::DO_READDIRPLUS
    | bit::ATOMIC_O_TRUNC
    | bit::HANDLE_KILLPRIV_V2
    | bit::EXPLICIT_INVAL_DATA
    | bit::EXPORT_SUPPORT
    | bit::ASYNC_DIO
    | bit::DIRECT_IO_ALLOW_MMAP
    | bit::SETXATTR_EXT
    | bit::HAS_EXPIRE_ONLY
    | bit::HAS_SYNCFS
    | bit::INIT_EXT
    | bit::CREATE_SUPP_GROUP;

/// The features and limits that a file system requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InitOptions {
    /// The maximum size of a read or write in bytes, a multiple of the page size. The kernel's own limit is 1 MiB
    /// unless `fs.fuse.max_pages_limit` was changed.
    pub max_write: u32,
    /// The maximum readahead in bytes.
    pub max_readahead: u32,
    /// The maximum number of concurrent background requests (readahead, writeback and asynchronous direct I/O). Above
    /// three quarters of it, the kernel considers the mount congested.
    pub max_background: u16,
    /// Let the kernel cache READLINK replies. The file system must then invalidate a link when it changes.
    pub cache_symlinks: bool,
    /// Send fcntl(2) locks to the file system. Otherwise the kernel handles them locally on this host.
    pub posix_locks: bool,
    /// Send flock(2) locks to the file system. Otherwise the kernel handles them locally on this host.
    pub flock_locks: bool,
    /// Allow replying ENOSYS to OPEN and OPENDIR, after which the kernel stops sending them.
    pub no_open: bool,
    /// Receive requests over io_uring if the `enable_uring` parameter of the `fuse` module allows it. Once this is
    /// negotiated, the file system must switch to that transport with [`crate::ring::RingQueue::upgrade`].
    pub over_io_uring: bool,
    /// The kernel enforces POSIX ACLs, and leaves their inheritance and the umask to the file system. This needs the mount
    /// option `default_permissions`.
    pub acls: bool,
    /// Allow id-mapped mounts. This needs `default_permissions` too, and only requests that create a node then carry the
    /// caller's ids; the others have [`crate::request::UNKNOWN_ID`].
    pub id_mapping: bool,
}
impl Default for InitOptions {
    fn default() -> InitOptions {
        InitOptions {
            max_write: 1 << 20,
            max_readahead: 1 << 20,
            max_background: 128,
            cache_symlinks: true,
            posix_locks: false,
            flock_locks: false,
            no_open: false,
            over_io_uring: false,
            acls: false,
            id_mapping: false,
        }
    }
}

/// The negotiated protocol version, features and limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features {
    /// The highest minor version that both sides support.
    pub minor: u32,
    /// The enabled bits of [`crate::flags::init`].
    pub flags: u64,
    /// The maximum size of a read or write in bytes.
    pub max_write: u32,
    /// The maximum readahead in bytes.
    pub max_readahead: u32,
}
impl Features {
    /// Returns true if all of `bits` are enabled.
    pub fn has(&self, bits: u64) -> bool {
        self.flags & bits == bits
    }
    /// Returns the options for parsing subsequent requests.
    pub fn parse_options(&self) -> ParseOptions {
        ParseOptions { setxattr_ext: self.has(bit::SETXATTR_EXT) }
    }
    /// Returns true if the kernel checks the caller's privileges before it passes on a [change of flags](crate::chattr).
    pub fn checks_flag_changes(&self) -> bool {
        self.minor >= 34
    }
    /// Returns true if the kernel supports [`crate::notify::Notice::IncEpoch`].
    pub fn has_epochs(&self) -> bool {
        self.minor >= 44
    }
    /// Returns true if the kernel supports [`crate::notify::Notice::Prune`].
    pub fn has_prune(&self) -> bool {
        self.minor >= 45
    }
}

/// The reason why the handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The kernel's protocol version is too old.
    #[error(
        "unsupported FUSE protocol version {major}.{minor}: at least {}.{} is required; use Linux 3.15 or newer",
        abi::MAJOR,
        abi::MINOR_MIN
    )]
    Version {
        /// The kernel's major version.
        major: u32,
        /// The kernel's minor version.
        minor: u32,
    },
    /// The kernel sent no INIT within this time.
    #[error("timed out after {} s waiting for the kernel's FUSE INIT request; unmount and try again", .0.as_secs())]
    Timeout(Duration),
    /// The first request was not a valid INIT.
    #[error("expected a FUSE INIT request from the kernel, but got: {0}")]
    Unexpected(String),
    /// The queue failed.
    #[error("{0}")]
    Queue(QueueError),
    /// Polling the queue failed.
    #[error("failed to wait for the kernel's FUSE INIT request: {0}")]
    System(Errno),
}
impl From<QueueError> for InitError {
    fn from(e: QueueError) -> InitError {
        InitError::Queue(e)
    }
}

/// The outcome of negotiating one INIT request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Negotiation {
    /// The kernel's major version is newer, so it will resend INIT with ours.
    Retry,
    Agreed(Features),
    TooOld,
}

/// The kernel counts request sizes in its own pages, which have 16 or 64 KiB on some arm64 and ppc64 hosts.
fn page_size() -> u32 {
    rustix::param::page_size() as u32
}

fn negotiate(offer: &Init, options: &InitOptions) -> Negotiation {
    if offer.major > abi::MAJOR {
        return Negotiation::Retry;
    }
    if offer.major < abi::MAJOR || offer.minor < abi::MINOR_MIN {
        return Negotiation::TooOld;
    }
    let mut flags = offer.flags & requested_flags(options);
    // Before Linux 5.11, an OPEN does not say whether its truncation must clear the set-user-ID bit. The kernel clears that bit
    // itself if it truncates with a separate request.
    if flags & bit::HANDLE_KILLPRIV_V2 == 0 {
        flags &= !bit::ATOMIC_O_TRUNC;
    }
    let page = page_size();
    let limit = page.saturating_mul(if flags & bit::MAX_PAGES == 0 { OLD_MAX_PAGES } else { u32::from(u16::MAX) });
    Negotiation::Agreed(Features {
        minor: offer.minor.min(abi::MINOR),
        flags,
        max_write: (options.max_write / page * page).clamp(page, limit),
        max_readahead: options.max_readahead.min(offer.max_readahead),
    })
}

fn requested_flags(options: &InitOptions) -> u64 {
    let flag_if = |enabled: bool, bits: u64| if enabled { bits } else { 0 };
    BASE_FEATURES
        | flag_if(options.cache_symlinks, bit::CACHE_SYMLINKS)
        | flag_if(options.posix_locks, bit::POSIX_LOCKS)
        | flag_if(options.flock_locks, bit::FLOCK_LOCKS)
        | flag_if(options.over_io_uring, bit::OVER_IO_URING)
        | flag_if(options.acls, bit::POSIX_ACL | bit::DONT_MASK)
        | flag_if(options.id_mapping, bit::ALLOW_IDMAP)
        | flag_if(options.no_open, bit::NO_OPEN_SUPPORT | bit::NO_OPENDIR_SUPPORT)
}

fn init_reply(features: &Features, options: &InitOptions) -> abi::InitOut {
    abi::InitOut {
        major: abi::MAJOR,
        minor: features.minor,
        max_readahead: features.max_readahead,
        // The kernel reads `flags2` only if INIT_EXT is set in `flags`.
        flags: features.flags as u32,
        flags2: (features.flags >> 32) as u32,
        max_background: options.max_background,
        congestion_threshold: options.max_background - options.max_background / 4,
        max_write: features.max_write,
        time_gran: 1,
        max_pages: u16::try_from(features.max_write / page_size()).unwrap_or(u16::MAX),
        ..abi::InitOut::default()
    }
}

/// Waits up to `limit` for the kernel's INIT on a newly mounted queue and replies to it. INIT is always the first
/// request.
pub fn handshake<Q: Queue>(queue: &mut Q, options: &InitOptions, limit: Duration) -> Result<Features, InitError> {
    let end = Instant::now() + limit;
    loop {
        let Some(incoming) = queue.receive()? else {
            queue.commit()?;
            wait(queue, end.saturating_duration_since(Instant::now()), limit)?;
            continue;
        };
        let offer = match incoming.request().map(|r| r.op) {
            Ok(Op::Init(offer)) => offer,
            Ok(op) => return Err(InitError::Unexpected(format!("{op:?}"))),
            Err(e) => return Err(InitError::Unexpected(e.to_string())),
        };
        let (ticket, _) = incoming.split();
        match negotiate(&offer, options) {
            Negotiation::Retry => {
                let only = abi::InitOut { major: abi::MAJOR, minor: abi::MINOR, ..Default::default() };
                queue.reply(ticket, &Reply::init(&only))?;
            }
            Negotiation::TooOld => {
                queue.reply(ticket, &Reply::error(Errno::PROTO))?;
                return Err(InitError::Version { major: offer.major, minor: offer.minor });
            }
            Negotiation::Agreed(features) => {
                queue.set_features(&features);
                queue.reply(ticket, &Reply::init(&init_reply(&features, options)))?;
                return Ok(features);
            }
        }
    }
}

fn wait<Q: AsFd>(queue: &Q, left: Duration, limit: Duration) -> Result<(), InitError> {
    let time = Timespec::try_from(left).unwrap_or(Timespec { tv_sec: i64::MAX, tv_nsec: 0 });
    match poll(&mut [PollFd::new(queue, PollFlags::IN)], Some(&time)) {
        Ok(0) => Err(InitError::Timeout(limit)),
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(e) => Err(InitError::System(e)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(minor: u32, flags: u64) -> Init {
        Init { major: 7, minor, max_readahead: 128 << 10, flags }
    }
    fn agreed(offer: &Init, options: &InitOptions) -> Features {
        match negotiate(offer, options) {
            Negotiation::Agreed(f) => f,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn enables_features_that_are_offered_and_requested() {
        let f = agreed(&offer(45, u64::MAX), &InitOptions::default());
        assert_eq!((f.minor, f.max_write, f.max_readahead), (45, 1 << 20, 128 << 10));
        assert!(f.has(BASE_FEATURES | bit::CACHE_SYMLINKS) && f.has_epochs() && f.parse_options().setxattr_ext);
        let never = bit::WRITEBACK_CACHE
            | bit::AUTO_INVAL_DATA
            | bit::DONT_MASK
            | bit::SPLICE_READ
            | bit::SPLICE_WRITE
            | bit::SPLICE_MOVE
            | bit::POSIX_LOCKS
            | bit::FLOCK_LOCKS
            | bit::ALLOW_IDMAP
            | bit::OVER_IO_URING
            | bit::HAS_RESEND
            | bit::HANDLE_KILLPRIV;
        assert_eq!(f.flags & never, 0);
        let all = InitOptions { posix_locks: true, flock_locks: true, no_open: true, ..InitOptions::default() };
        assert!(agreed(&offer(45, u64::MAX), &all).has(bit::POSIX_LOCKS | bit::FLOCK_LOCKS | bit::NO_OPEN_SUPPORT));
    }

    #[test]
    fn a_kernel_that_cannot_ask_to_clear_privileges_truncates_separately() {
        let features = agreed(&offer(32, !bit::HANDLE_KILLPRIV_V2), &InitOptions::default());
        assert!(!features.has(bit::ATOMIC_O_TRUNC) && features.has(bit::BIG_WRITES));
    }

    #[test]
    fn old_kernels_get_fewer_features() {
        let f = agreed(&offer(23, bit::ASYNC_READ | bit::BIG_WRITES), &InitOptions::default());
        assert_eq!(
            (f.minor, f.flags, f.max_write),
            (23, bit::ASYNC_READ | bit::BIG_WRITES, (32 * page_size()).min(1 << 20))
        );
        assert!(!f.has_epochs() && !f.parse_options().setxattr_ext);
        assert_eq!(agreed(&offer(99, 0), &InitOptions::default()).minor, abi::MINOR);
        assert_eq!(negotiate(&offer(22, 0), &InitOptions::default()), Negotiation::TooOld);
        assert_eq!(negotiate(&Init { major: 6, ..offer(40, 0) }, &InitOptions::default()), Negotiation::TooOld);
        assert_eq!(negotiate(&Init { major: 8, ..offer(0, 0) }, &InitOptions::default()), Negotiation::Retry);
    }

    #[test]
    fn the_reply_splits_the_flags_into_two_fields() {
        let f =
            agreed(&offer(45, u64::MAX), &InitOptions { max_write: 2 * page_size() + 1808, ..InitOptions::default() });
        let a = init_reply(&f, &InitOptions::default());
        assert_eq!(u64::from(a.flags) | u64::from(a.flags2) << 32, f.flags);
        assert_eq!((a.max_write, a.max_pages, a.congestion_threshold), (2 * page_size(), 2, 96));
    }
}
