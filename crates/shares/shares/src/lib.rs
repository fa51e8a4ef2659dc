//! NFS and SMB shares. See `docs/internals/decisions/0139-shares.md`.
//!
//! A share is a [`Share`] that the cluster stores, and an HA group of an address and a [`serve`] process. That process mounts
//! the directory, and runs NFS-Ganesha or Samba on it. `manage::shares` has what an administrator asks for.
#![deny(unsafe_code)]

mod definition;
mod network;
mod options;
mod packages;
pub mod serve;
pub mod store;

pub use definition::{
    LEASE_SECONDS, LINUX_LEASE_SECONDS, Nfs, Profile, Protocol, SETTINGS_LEVEL, Server, Share, Smb, User, check_name,
    check_user_name, nt_hash,
};
pub use network::Network;
pub use options::{Options, check_with_samba, normalize_option};
pub use packages::missing_package;
