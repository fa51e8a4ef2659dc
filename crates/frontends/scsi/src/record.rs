//! The state of a logical unit that all its gateways share, and its stored form. See
//! `docs/internals/formats/lun-record.md`. The order of fields and variants defines the encoding.

use crate::persistent::Persistent;
use serde::{Deserialize, Serialize};

/// The name of a logical unit's lockspace is this prefix and its `t10_dev_id`.
pub const LOCKSPACE_PREFIX: &str = "scst-";
/// The resource whose value block is the [`Record`].
pub const RECORD_RESOURCE: &str = "pr_data";
const MAGIC: [u8; 4] = *b"PLUN";
const VERSION: u16 = 1;
const HEADER_SIZE: usize = 10;
/// The most bytes of an encoded record.
pub const RECORD_MAX: usize = 64 << 10;
/// Announcements are kept for this many revisions. A gateway rarely misses even one.
const HISTORY: u64 = 16;

/// Identifies an I_T nexus across reconnections and gateways.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Nexus {
    /// The name of the initiator port. In a registration, a name without a session id stands for all its sessions.
    pub initiator: String,
    /// The relative target port identifier.
    pub port: u16,
}

impl Nexus {
    pub(crate) fn covers(&self, other: &Nexus) -> bool {
        let rest = other.initiator.strip_prefix(&self.initiator);
        self.port == other.port && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(",i,0x"))
    }
}

/// A process that serves the logical unit, or did so and may still have writes in flight.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Gateway {
    pub port: u16,
    /// The id by which storage knows the process.
    pub client: u64,
    pub node: String,
    /// Changes when the node's host restarts.
    pub boot: u128,
}

/// The mode parameters that MODE SELECT can change. All nexuses share them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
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

/// What a task management function resets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reset {
    Unit,
    Target,
    /// The target, which also closes all connections.
    Cold,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Effect {
    /// This port has reset its own nexuses already.
    Reset {
        reset: Reset,
        port: u16,
    },
    ModesChanged {
        by: Nexus,
    },
    AccessChanged {
        by: Option<Nexus>,
    },
    /// CLEAR has removed the nexus's registration.
    Cleared(Nexus),
    Released(Nexus),
    Preempted(Nexus),
    Aborted(Nexus),
}

/// What a change requires of the gateways that have the affected nexuses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Announcement {
    revision: u64,
    effect: Effect,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    #[error("it has format version {0}, which this program cannot read")]
    UnknownVersion(u16),
    #[error("it is damaged")]
    Corrupt,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// Counts the changes.
    pub revision: u64,
    /// The id of the block device.
    pub device: [u8; 16],
    /// Oldest first.
    pub gateways: Vec<Gateway>,
    /// The port of the active/optimised path.
    pub optimized: Option<u16>,
    pub(crate) modes: Modes,
    /// The holder of a reservation by RESERVE(6) or RESERVE(10). It ends with the nexus, and with a reset.
    pub reserved_by: Option<Nexus>,
    pub persistent: Persistent,
    /// The latest revision that has lost an announcement.
    pruned: u64,
    announcements: Vec<Announcement>,
}

impl Record {
    pub fn new(device: [u8; 16]) -> Record {
        Record {
            revision: 0,
            device,
            gateways: Vec::new(),
            optimized: None,
            modes: Modes::DEFAULT,
            reserved_by: None,
            persistent: Persistent::default(),
            pruned: 0,
            announcements: Vec::new(),
        }
    }

    pub fn add_gateway(&mut self, gateway: Gateway) {
        if *self.optimized.get_or_insert(gateway.port) != gateway.port {
            self.announce(Effect::AccessChanged { by: None });
        }
        self.gateways.push(gateway);
    }

    /// Removes a gateway, whose nexuses are lost. The oldest remaining one takes over the optimised path.
    pub fn remove_gateway(&mut self, port: u16) {
        self.gateways.retain(|gateway| gateway.port != port);
        self.reserved_by.take_if(|holder| holder.port == port);
        if self.optimized == Some(port) {
            self.optimized = self.gateways.first().map(|gateway| gateway.port);
        }
        self.announce(Effect::AccessChanged { by: None });
    }

    /// Drops what does not survive a loss of power. The record must list no gateway.
    pub fn power_off(&mut self) {
        let persistent = Some(std::mem::take(&mut self.persistent)).filter(|state| state.survives_power_loss);
        let persistent = Persistent { generation: 0, ..persistent.unwrap_or_default() };
        *self = Record { revision: self.revision, persistent, ..Record::new(self.device) };
    }

    /// Adds an effect to the revision that [`Self::seal`] will create.
    pub(crate) fn announce(&mut self, effect: Effect) {
        self.announcements.push(Announcement { revision: self.revision.saturating_add(1), effect });
    }

    /// Returns the effects of the revisions after this one, or `None` if some are no longer known.
    pub(crate) fn effects_since(&self, revision: u64) -> Option<impl Iterator<Item = &Effect>> {
        let later = self.announcements.iter().filter(move |announcement| announcement.revision > revision);
        (revision >= self.pruned).then(|| later.map(|announcement| &announcement.effect))
    }

    /// Ends a change, and returns the new revision's stored form.
    pub fn seal(&mut self) -> Vec<u8> {
        self.revision = self.revision.saturating_add(1);
        let mut oldest_kept = self.revision.saturating_sub(HISTORY);
        loop {
            let dropped = self.announcements.extract_if(.., |announcement| announcement.revision < oldest_kept);
            self.pruned = dropped.map(|announcement| announcement.revision).fold(self.pruned, u64::max);
            let body = postcard::to_vec(self).expect("postcard can encode a record");
            if HEADER_SIZE + body.len() <= RECORD_MAX || oldest_kept > self.revision || oldest_kept == u64::MAX {
                return [&MAGIC[..], &VERSION.to_le_bytes(), &checksum::crc32c(&body).to_le_bytes(), &body].concat();
            }
            oldest_kept += 1;
        }
    }

    pub fn decode(bytes: &[u8]) -> Result<Record, RecordError> {
        let rest = bytes.strip_prefix(&MAGIC).ok_or(RecordError::Corrupt)?;
        let (version, rest) = rest.split_first_chunk().ok_or(RecordError::Corrupt)?;
        if u16::from_le_bytes(*version) != VERSION {
            return Err(RecordError::UnknownVersion(u16::from_le_bytes(*version)));
        }
        let (crc, body) = rest.split_first_chunk().ok_or(RecordError::Corrupt)?;
        match postcard::take_from_bytes(body) {
            Ok((record, [])) if checksum::crc32c(body) == u32::from_le_bytes(*crc) => Ok(record),
            _ => Err(RecordError::Corrupt),
        }
    }
}
