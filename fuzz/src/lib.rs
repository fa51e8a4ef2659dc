//! Fuzz targets for the code that decodes untrusted bytes: network messages, on-disk formats, FUSE requests, DNS
//! replies, key material and HA configurations.
//!
//! This crate has no fuzzing engine. `cargo xtask fuzz` runs the targets under libFuzzer through the separate package
//! in `libfuzzer/`, and this crate's tests replay the regression corpus in `corpus/`.

pub mod targets;
