//! The special bits of a mode, which the metadata servers and the holders of directory leases must treat alike.

use crate::names::SetAttr;

pub const SET_UID: u16 = 0o4000;
/// New inodes inherit the group of a directory that has it, and subdirectories also inherit the bit.
pub const SET_GID: u16 = 0o2000;
/// See [`crate::names::Remover`].
pub const STICKY: u16 = 0o1000;
const GROUP_EXECUTE: u16 = 0o010;

/// Clears the set-user-ID bit, and the set-group-ID bit if the mode is group-executable.
pub fn without_privileges(mode: u16) -> u16 {
    mode & if mode & GROUP_EXECUTE == 0 { !SET_UID } else { !(SET_UID | SET_GID) }
}

/// Returns the mode after an access control list with these permission bits has been set.
pub fn with_permissions(mode: u16, permissions: u16, clears_set_gid: bool) -> u16 {
    mode & (SET_UID | STICKY | if clears_set_gid { 0 } else { SET_GID }) | permissions
}

impl SetAttr {
    /// Returns true if the change clears the set-id bits of a regular file. An ownership change keeps them if it also
    /// sets the mode, because the caller chose that mode for the new owner.
    pub fn clears_privileges(&self) -> bool {
        self.clear_privileges || (self.mode.is_none() && (self.uid.is_some() || self.gid.is_some()))
    }
}
