//! The decisions. They perform no I/O, and read no clock.

pub mod drains;
pub mod initialization;
pub mod maintenance;
pub mod readiness;
