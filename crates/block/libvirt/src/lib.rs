//! Finds the volumes of libvirt guests, and hands exclusive ones over when they migrate. Nothing here calls libvirt.
#![forbid(unsafe_code)]

mod arrival;
mod domain;
mod gateway_record;
pub mod hook;

pub use domain::{Disk, Domain};
pub use gateway_record::{GatewayRecord, Published};

/// The start of the owner names that the HA manager gives its gateways. It hands their volumes over itself.
pub const HA_OWNER_PREFIX: &str = "ha:";
