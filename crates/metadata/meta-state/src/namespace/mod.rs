//! Directory entries and inodes with POSIX semantics. This module does not know about chunks.

mod acl;
mod attr;
mod check;
mod content;
mod flags;
mod foreign_links;
mod forest;
mod history;
mod history_lifecycle;
mod history_queries;
mod links;
mod marking;
mod ops;
mod orphan;
mod owners;
mod path;
mod query;
mod quota;
mod record;
mod rename;
mod reserved;
mod rules;
mod surcharge;
#[cfg(test)]
mod tests;
mod usage;
mod xattr;

pub use acl::has_acl;
pub use content::ChunkInfo;
pub use history_queries::Past;
pub use ops::{OpContext, layout_error};
pub use orphan::{is_orphan_of, orphans, sessions_with_orphans};
pub use path::path_of;
pub use query::{query, view};
pub use quota::deleted_volumes_directory;
pub use record::{Inode, Namespace, get, live};
pub use reserved::{reserve_inodes, subdirectory};
pub use rules::NAME_RULES;
pub use xattr::put as put_xattr;

/// Maximum link count of an inode. For a directory, this limits the number of subdirectories.
pub const LINK_MAX: u32 = 1 << 20;
/// Maximum length of a symbolic link target, in bytes.
pub const TARGET_MAX: usize = 4095;
/// Maximum file size, in bytes.
pub const FILE_MAX: u64 = 1 << 60;
/// Maximum number of entries in one readdir reply.
pub const READDIR_ENTRIES_MAX: u32 = 8192;
/// Size in bytes at which a readdir reply stops adding entries.
pub const READDIR_BYTES_MAX: usize = 256 << 10;
/// Maximum replica count of a layout.
pub const NORM_MAX: u8 = 16;
/// The root directory.
pub const ROOT: types::InodeId = types::InodeId(1);
