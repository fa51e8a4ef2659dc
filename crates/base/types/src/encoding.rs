//! How the quiet chunks of a file are erasure coded. See `docs/internals/protocols/erasure-coding.md`.

use crate::geometry::CHUNK_LOG2_MAX;
use crate::layout::Layout;
use core::fmt;
use core::ops::RangeInclusive;
use serde::{Deserialize, Serialize};

/// The id in [`Layout::ec`] of the only code: Reed-Solomon over GF(2^16).
const REED_SOLOMON: u8 = 1;

/// The numbers of data and parity shards, written like `4+2`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Scheme {
    pub data: u8,
    pub parity: u8,
}

impl Scheme {
    pub const DATA: RangeInclusive<u8> = 2..=16;
    pub const PARITY: RangeInclusive<u8> = 1..=4;

    pub fn is_valid(self) -> bool {
        Scheme::DATA.contains(&self.data) && Scheme::PARITY.contains(&self.parity)
    }

    /// The number of shards, each of which needs its own failure domain.
    pub fn shards(self) -> usize {
        usize::from(self.data) + usize::from(self.parity)
    }
}

impl fmt::Display for Scheme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Encoding {
    pub scheme: Scheme,
    /// A chunk is encoded once it has not been written for this many seconds.
    pub after: u32,
}

impl Encoding {
    pub const AFTER_DEFAULT: u32 = 86_400;
    pub const AFTER_MAX: u32 = 366 * 86_400;
    /// The replicas that are laid over shards need space for their bitmap.
    pub const CHUNK_LOG2_MAX: u8 = CHUNK_LOG2_MAX - 1;

    pub fn is_valid(self) -> bool {
        self.scheme.is_valid() && self.after <= Encoding::AFTER_MAX
    }
}

impl Layout {
    /// Returns how quiet chunks are encoded, unless they stay replicated.
    pub fn encoding(&self) -> Option<Encoding> {
        let [data, parity, code] = self.ec;
        let encoding = Encoding { scheme: Scheme { data, parity }, after: self.flags };
        (code == REED_SOLOMON && encoding.is_valid()).then_some(encoding)
    }

    pub fn with_encoding(self, encoding: Option<Encoding>) -> Layout {
        let fields = |Encoding { scheme, after }| ([scheme.data, scheme.parity, REED_SOLOMON], after);
        let (ec, flags) = encoding.map(fields).unwrap_or_default();
        Layout { ec, flags, ..self }
    }
}
