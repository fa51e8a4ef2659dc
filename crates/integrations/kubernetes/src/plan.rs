//! The decisions. They perform no I/O, and read no clock.

pub mod backups;
pub mod drains;
pub mod hold;
pub mod initialization;
pub mod maintenance;
pub mod placement;
pub mod readiness;
pub mod restore;
pub mod successor;
