//! Directory offsets. The offset that follows an entry is a hash of its name, so it means the same on every handle and host,
//! whatever happens to other entries. The cluster resumes a listing after a name, so the names of recent offsets are kept.

use crate::generations::Generations;
use twox_hash::XxHash64;
use types::InodeId;

/// The offset that follows "..". Those of all other entries are higher.
pub(crate) const AFTER_DOTS: u64 = 2;
/// The number of offsets whose name is certainly known.
const REMEMBERED: usize = 1 << 15;

/// Returns the offset that follows an entry. It has 63 bits, because offsets are signed.
pub(crate) fn cookie(directory: InodeId, name: &[u8]) -> u64 {
    (XxHash64::oneshot(directory.0, name) >> 1).max(AFTER_DOTS + 1)
}

/// The names of the offsets that the kernel has received.
pub(crate) type Cookies = Generations<(InodeId, u64), Box<[u8]>, REMEMBERED>;
