//! Chooses a size within a `CapacityRange`.

use super::capability::{Capability, FileSystem, Form};
use crate::error::Result;
use bpfman_csi::v1::CapacityRange;
use volume_admin::volumes::SIZE_MAX;

const DEFAULT_SIZE: u64 = 1 << 30;
/// Sizes are multiples of this.
pub const BLOCK: u64 = 4096;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range {
    /// 0 if the request leaves it open.
    pub required: u64,
    limit: u64,
}

impl Range {
    pub fn parse(range: Option<&CapacityRange>) -> Result<Range> {
        let (required, limit) = range.map_or((0, 0), |range| (range.required_bytes, range.limit_bytes));
        let (Ok(required), Ok(limit)) = (u64::try_from(required), u64::try_from(limit)) else {
            return Err(error!(InvalidArgument, "the capacity range is negative"));
        };
        Ok(Range { required, limit: if limit == 0 { SIZE_MAX } else { limit.min(SIZE_MAX) } })
    }

    pub fn contains(self, size: u64) -> bool {
        (self.required..=self.limit).contains(&size)
    }

    /// Returns the smallest size in the range that is at least `minimum`.
    pub fn at_least(self, minimum: u64) -> Result<u64> {
        let (size, limit) = (self.required.max(minimum).max(1).next_multiple_of(BLOCK), self.limit);
        require!(size <= limit, OutOfRange, "the volume needs {size} bytes, which is more than the limit of {limit}");
        Ok(size)
    }

    /// Returns the size of new, empty storage.
    pub fn for_empty(self, capabilities: &[Capability]) -> Result<u64> {
        let default = if self.required == 0 { DEFAULT_SIZE.min(self.limit / BLOCK * BLOCK) } else { 0 };
        self.at_least(capabilities.iter().map(|capability| minimum(capability.form)).fold(default, u64::max))
    }
}

/// The scheduler compares a claim with this size. Volumes are thin, so any fits until the cluster is full. `free` is the space of
/// the default tier, which says nothing about a class that names its own.
pub fn largest_volume(free: u64, has_own_tier: bool) -> u64 {
    if free == 0 && !has_own_tier { 0 } else { SIZE_MAX }
}

fn minimum(form: Form) -> u64 {
    match form {
        Form::Block | Form::Directory => BLOCK,
        Form::Mounted => minimum(Form::Local(FileSystem::DEFAULT)),
        // A smaller one gets no journal.
        Form::Local(FileSystem::Ext4) => 16 << 20,
        // mkfs.xfs refuses less.
        Form::Local(FileSystem::Xfs) => 300 << 20,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    #[test]
    fn only_a_full_cluster_stops_the_scheduler() {
        assert_eq!(
            [largest_volume(1, false), largest_volume(0, false), largest_volume(0, true)],
            [SIZE_MAX, 0, SIZE_MAX]
        );
    }

    #[test]
    fn sizes_stay_in_the_range() {
        let range = |required_bytes, limit_bytes| Range::parse(Some(&CapacityRange { required_bytes, limit_bytes }));
        let size = |required, limit| range(required, limit).and_then(|r| r.for_empty(&[])).map_err(|e| e.code);
        assert_eq!([size(0, 0), size(1, 0), size(0, 9000)], [Ok(DEFAULT_SIZE), Ok(4096), Ok(8192)]);
        for (required, limit) in [(5000, 6000), (8192, 4096), (i64::MAX, 0), (0, 100)] {
            assert_eq!(size(required, limit), Err(Code::OutOfRange));
        }
        assert_eq!(size(-1, 0), Err(Code::InvalidArgument));
        assert_eq!(range(4096, 0).unwrap().at_least(minimum(Form::Mounted)), Ok(300 << 20));
    }
}
