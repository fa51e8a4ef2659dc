//! What the kernel knows about the progress of a TCP connection. See tcp(7).

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use types::Nanos;

/// The fields of `struct tcp_info` that show whether the peer's kernel responds.
#[derive(Clone, Copy, Default, Debug)]
pub struct Progress {
    /// Segments that were sent but not acknowledged.
    pub unacknowledged_segments: u32,
    /// Bytes that were written but not sent yet.
    pub unsent_bytes: u32,
    /// Whether the peer's receive window has room for a segment. Kernels before 5.4 always report false.
    pub is_window_open: bool,
    /// Consecutive window or keepalive probes without a reply.
    pub unanswered_probes: u8,
    /// The time since data or an acknowledgement last arrived.
    pub silence: Nanos,
    /// The smoothed round-trip time.
    pub round_trip: Nanos,
}

/// Byte offsets in `struct tcp_info` of `linux/tcp.h`. The C libraries declare only a prefix of it.
mod offset {
    pub const PROBES: usize = 3;
    pub const SND_MSS: usize = 16;
    pub const UNACKED: usize = 24;
    pub const LAST_DATA_RECV: usize = 52;
    pub const LAST_ACK_RECV: usize = 56;
    pub const RTT: usize = 68;
    pub const NOTSENT_BYTES: usize = 144;
    pub const SND_WND: usize = 228;
}

/// Reads `TCP_INFO`.
pub fn progress(socket: BorrowedFd<'_>) -> io::Result<Progress> {
    let mut words = [0u32; offset::SND_WND / 4 + 1];
    let mut len = size_of_val(&words) as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes to `words`, for which any bit pattern is valid.
    let result = unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, words.as_mut_ptr().cast(), &mut len)
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    let word = |offset: usize| words[offset / 4];
    Ok(Progress {
        unacknowledged_segments: word(offset::UNACKED),
        unsent_bytes: word(offset::NOTSENT_BYTES),
        is_window_open: word(offset::SND_WND) >= word(offset::SND_MSS).max(1),
        unanswered_probes: words[0].to_ne_bytes()[offset::PROBES],
        silence: Nanos::from_millis(word(offset::LAST_DATA_RECV).min(word(offset::LAST_ACK_RECV)).into()),
        round_trip: Nanos(u64::from(word(offset::RTT)) * 1000),
    })
}

/// Returns the number of written bytes that the peer's kernel has not acknowledged, including unsent ones.
pub fn unacknowledged_bytes(socket: BorrowedFd<'_>) -> io::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: SIOCOUTQ, which has the same number as TIOCOUTQ, writes one int.
    if unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &mut bytes) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(usize::try_from(bytes).unwrap_or_default())
}
