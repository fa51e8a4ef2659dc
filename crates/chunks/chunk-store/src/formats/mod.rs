//! Encodes and decodes the on-disk structures. Nothing here has state or does I/O.

pub(crate) mod indirect;
pub(crate) mod leaf;
pub(crate) mod page;
pub(crate) mod record;
pub(crate) mod state;
pub(crate) mod superblock;
pub(crate) mod unit;
pub(crate) mod versions;
