//! The chunks that wait for a chunk server after their other servers have lost power. See
//! `docs/internals/protocols/power-loss.md`.

use crate::admin::AffectedFile;
use crate::hello::Features;
use serde::{Deserialize, Serialize};
use types::CsId;

/// The feature level from which chunk servers store write intents.
pub const WRITE_INTENTS_LEVEL: u16 = 16;
/// The messages about power losses, and [`crate::flags::LOCAL`].
pub const POWER_LOSS: Features = Features((WRITE_INTENTS_LEVEL as u64) << 32);

/// Chunks that have all their flushed writes, while unresponsive servers may hold unflushed ones.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WaitingChunks {
    /// The unresponsive servers.
    pub servers: Vec<CsId>,
    pub chunks: u64,
    /// The seconds until they continue without those servers. `None` if they need an operator's consent.
    pub continues_in: Option<u32>,
    /// The first of their files.
    pub files: Vec<AffectedFile>,
    pub has_more_files: bool,
}
