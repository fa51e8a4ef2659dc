//! The fuzz targets, and helpers for patching inputs.

mod cdb;
mod commands;
mod configuration;
mod discovery;
mod files;
mod images;
mod iscsi;
mod ledger;
mod messages;
mod mirrors;
mod nbd;
mod requests;
mod rings;
mod snapshots;
mod stripes;
mod trust;

/// A decoder of untrusted bytes, with the properties that must hold for every input.
pub struct Target {
    /// The name used on the command line and for the corpus directory.
    pub name: &'static str,
    /// Returns the initial inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Recomputes the checksums and lengths of a mutated input, which the decoder would otherwise reject immediately.
    pub fix_up: Option<fn(&mut Vec<u8>)>,
    /// Decodes one input. An error or a panic indicates a bug in the decoder.
    pub run: fn(&[u8]) -> Result<(), String>,
}

/// Returns every target.
pub fn all() -> Vec<Target> {
    let mut all = messages::all();
    all.extend(files::all());
    all.extend(commands::all());
    all.extend(requests::all());
    all.extend(cdb::all());
    all.extend(iscsi::all());
    all.extend(discovery::all());
    all.extend(trust::all());
    all.extend(configuration::all());
    all.extend(nbd::all());
    all.extend(snapshots::all());
    all.extend(mirrors::all());
    all.extend(stripes::all());
    all.extend(ledger::all());
    all.extend(images::all());
    all.extend(rings::all());
    all
}

/// Returns the little-endian value at `at`, or 0 if the input is too short.
fn read_u32(b: &[u8], at: usize) -> u32 {
    b.get(at..at + 4).map_or(0, |x| u32::from_le_bytes([x[0], x[1], x[2], x[3]]))
}
/// Writes a little-endian value at `at`, unless the input is too short.
fn write_u32(b: &mut [u8], at: usize, n: u32) {
    if let Some(x) = b.get_mut(at..at + 4) {
        x.copy_from_slice(&n.to_le_bytes());
    }
}
/// Returns the checksum of `b`, treating the four-byte checksum field at `at` as zero.
fn embedded_crc(b: &[u8], at: usize) -> u32 {
    checksum::crc32c_with_zeroed_field(b, at)
}
