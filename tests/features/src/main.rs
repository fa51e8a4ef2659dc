//! Cargo requires a target in each package. Only the manifest of this one matters; see `xtask/src/dev_build/features.rs`.

fn main() {}
