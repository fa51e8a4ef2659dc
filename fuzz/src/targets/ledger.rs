//! The file in which a chunk server keeps its ledger.

use super::{Target, write_u32};
use wire::admin::ledger::Ledger;

const HEADER_LEN: usize = 12;

pub fn all() -> Vec<Target> {
    let seeds = || vec![include_bytes!("../../../crates/base/wire/tests/golden/ledger-1.bin").to_vec()];
    vec![Target { name: "ledger", seeds, fix_up: Some(seal), run: ledger }]
}

#[expect(clippy::ptr_arg, reason = "other targets change the length")]
fn seal(bytes: &mut Vec<u8>) {
    if let Some(crc) = bytes.get(HEADER_LEN..).map(checksum::crc32c) {
        write_u32(bytes, 8, crc);
    }
}

fn ledger(bytes: &[u8]) -> Result<(), String> {
    let Ok(mut ledger) = Ledger::decode(bytes) else { return Ok(()) };
    if Ledger::decode(&ledger.encode()).as_ref() != Ok(&ledger) {
        return Err("the ledger does not round-trip".into());
    }
    ledger.shrink_to(0);
    if ledger.is_empty() { Ok(()) } else { Err("an entry cannot be evicted".into()) }
}
