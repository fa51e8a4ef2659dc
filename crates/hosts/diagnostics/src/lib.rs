//! Checks and measures a host and its cluster: a [power-cut test for disks](flush_check), a [benchmark], and a
//! [report] for support.
#![forbid(unsafe_code)]

pub mod benchmark;
pub mod flush_check;
pub mod report;
