//! Builds the `flock` structure for fcntl(2) byte-range locks.

use nix::libc;

/// Describes a lock of type `kind` (`F_RDLCK`, `F_WRLCK` or `F_UNLCK`) on `length` bytes at `start`. A length of 0
/// extends to the end of the file.
pub fn range(kind: libc::c_int, start: i64, length: i64) -> libc::flock {
    libc::flock {
        l_type: kind as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: start,
        l_len: length,
        l_pid: 0,
    }
}
