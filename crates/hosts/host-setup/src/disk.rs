//! Turns directories and block devices into chunk servers, replaces them, and watches their health.
//!
//! [`check()`] changes nothing, [`confirm`] asks about doubtful disks and before devices are formatted,
//! and [`add()`] does the work. After an interruption,
//! the same calls complete it.

mod add;
pub(crate) mod attach;
pub(crate) mod block_device;
mod check;
mod devices;
pub(crate) mod doubts;
pub(crate) mod erase;
mod fstab;
mod inventory;
mod luks;
pub(crate) mod metadata_image;
pub mod monitor;
pub(crate) mod mount_table;
mod release;
mod replace;
mod smart;
mod tool;
mod unencrypted;
pub mod unlock;

pub(crate) use add::usable_bytes;
pub use add::{AddOptions, Added, add};
pub use attach::has_chunk_server;
pub use check::{Disk, check, confirm, encrypt};
pub use devices::unused_devices;
pub use doubts::device_meant_by;
pub(crate) use luks::check_usable as check_can_encrypt;
pub use release::{find_local, release};
pub use replace::Replacement;
pub use unencrypted::{prepare_repository, warn_of_plain_disks};

use anyhow::Result;
use daemon::registry::{self, Entry, Kind};

/// Returns the chunk servers of a cluster that are registered on this host.
pub fn local_servers(cluster: &str) -> Result<Vec<Entry>> {
    Ok(registry::read()?.into_iter().filter(|entry| entry.kind == Kind::Cs && entry.cluster == cluster).collect())
}
