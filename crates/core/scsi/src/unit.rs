//! The state of one logical unit.

use crate::NexusId;
use crate::attention::{Attention, AttentionQueue};
use crate::limits::BLOCK;
use crate::reservation::Reservation;
use crate::sense::Sense;
use block::{Access, Handle, Info};
use std::collections::BTreeMap;
use std::ops::Range;

/// The open block device behind a logical unit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Medium {
    pub handle: Handle,
    pub info: Info,
}

impl Medium {
    pub fn blocks(&self) -> u64 {
        self.info.size / u64::from(BLOCK)
    }

    /// The base-2 logarithm of the logical blocks per physical block.
    pub fn physical_exponent(&self) -> u8 {
        (self.info.physical_block / BLOCK).clamp(1, 1 << 15).ilog2() as u8
    }

    /// Converts blocks to bytes, if they lie on the medium.
    pub fn range(&self, lba: u64, blocks: u64) -> Result<Range<u64>, Sense> {
        let end = lba.checked_add(blocks).filter(|end| *end <= self.blocks()).ok_or(Sense::LBA_OUT_OF_RANGE)?;
        Ok(lba * u64::from(BLOCK)..end * u64::from(BLOCK))
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Backing {
    /// Commands wait for the outcome, so that an initiator that reconnects to a restarted target sees no error.
    Opening,
    Unavailable,
    Open(Medium),
}

/// The mode parameters that MODE SELECT can change. All nexuses share them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Modes {
    /// WCE. Without it, every write is durable when it completes.
    pub write_cache: bool,
    /// D_SENSE.
    pub descriptor_sense: bool,
    /// SWP.
    pub write_protect: bool,
}

impl Modes {
    pub const DEFAULT: Modes = Modes { write_cache: true, descriptor_sense: false, write_protect: false };
}

/// What the log pages report about reads or about writes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub bytes: u64,
    pub errors: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CopyState {
    Running = 0,
    Succeeded = 1,
    Failed = 2,
}

/// The progress of an EXTENDED COPY.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopyStatus {
    pub state: CopyState,
    pub segments: u16,
    pub bytes: u32,
}

/// What a logical unit keeps for each nexus.
#[derive(Debug, Default)]
pub(crate) struct NexusState {
    pub attentions: AttentionQueue,
    /// By list identifier.
    pub copies: BTreeMap<u8, CopyStatus>,
}

#[derive(Debug)]
pub(crate) struct Unit {
    pub backing: Backing,
    pub modes: Modes,
    pub reservation: Reservation,
    pub nexuses: BTreeMap<NexusId, NexusState>,
    pub reads: Counters,
    pub writes: Counters,
}

impl Unit {
    pub fn new() -> Unit {
        Unit {
            backing: Backing::Opening,
            modes: Modes::DEFAULT,
            reservation: Reservation::None,
            nexuses: BTreeMap::new(),
            reads: Counters::default(),
            writes: Counters::default(),
        }
    }

    pub fn connect(&mut self, nexus: NexusId) {
        self.nexuses.entry(nexus).or_default().attentions.raise(Attention::PowerOn);
    }

    pub fn disconnect(&mut self, nexus: NexusId) {
        self.nexuses.remove(&nexus);
        self.reservation.release(nexus);
    }

    /// Raises a condition for all nexuses but `except`.
    pub fn raise(&mut self, attention: Attention, except: Option<NexusId>) {
        for (_, state) in self.nexuses.iter_mut().filter(|(nexus, _)| Some(**nexus) != except) {
            state.attentions.raise(attention);
        }
    }

    pub fn reset(&mut self, attention: Attention) {
        // An initiator that has disabled the write cache sends no flushes, and does not read the page again.
        self.modes = Modes { write_cache: self.modes.write_cache, ..Modes::DEFAULT };
        self.reservation = Reservation::None;
        self.nexuses.values_mut().for_each(|state| state.copies.clear());
        self.raise(attention, None);
    }

    /// The medium, if the unit is ready.
    pub fn medium(&self) -> Result<Medium, Sense> {
        match self.backing {
            Backing::Open(medium) if medium.blocks() > 0 => Ok(medium),
            _ => Err(Sense::BECOMING_READY),
        }
    }

    pub fn check_writable(&self) -> Result<(), Sense> {
        match self.medium()?.info.access {
            Access::ReadOnly => Err(Sense::WRITE_PROTECTED),
            Access::ReadWrite if self.modes.write_protect => Err(Sense::SOFTWARE_WRITE_PROTECTED),
            Access::ReadWrite => Ok(()),
        }
    }
}
