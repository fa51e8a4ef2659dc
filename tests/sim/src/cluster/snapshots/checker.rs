//! Checks the guarantees of snapshots and clones against the model of a finished run.

use super::model::{Model, Snapshot};
use crate::block::Seen;
use crate::check::register::{self, NEVER, RegisterOp};
use crate::run::Failure;
use std::collections::BTreeMap;

/// For each file and cell, its operations and the times at which it may have lost unflushed writes.
type Registers = BTreeMap<(u32, u32), (Vec<RegisterOp>, Vec<u64>)>;

pub fn check(model: &Model) -> Result<(), Failure> {
    let mut registers = model.history.registers();
    for (&(file, cell), (ops, losses)) in &mut registers {
        add_flushes_of_snapshots(model, file, ops, losses);
        register::check(ops, losses).map_err(|anomaly| Failure {
            reason: format!("file {file} cell {cell}: {} (records {:?})", anomaly.text, anomaly.indexes),
            detail: model.history.print(file, cell),
        })?;
    }
    let instants = (0..model.takes.len()).try_for_each(|take| is_one_instant(model, &registers, take));
    instants.and_then(|()| changes_are_complete(model)).map_err(|reason| Failure { reason, detail: String::new() })
}

/// A snapshot makes the earlier writes to its file durable.
fn add_flushes_of_snapshots(model: &Model, file: u32, ops: &mut [RegisterOp], losses: &[u64]) {
    for take in model.snapshots.iter().filter(|snapshot| snapshot.file == file).map(|s| &model.takes[s.take]) {
        for write in ops.iter_mut().filter(|op| op.write && op.end < take.start) {
            if !losses.iter().any(|loss| (write.start..=take.end).contains(loss)) {
                write.durable = write.durable.min(take.end);
            }
        }
    }
}

/// The snapshots of one command must not hold a write and lack one that was acknowledged before that began.
fn is_one_instant(model: &Model, registers: &Registers, take: usize) -> Result<(), String> {
    let (mut newest_held, mut oldest_missing) = ((0, 0), (NEVER, 0));
    let end = model.takes[take].end;
    for Snapshot { file, content, .. } in model.snapshots.iter().filter(|snapshot| snapshot.take == take) {
        for (cell, seen) in content {
            let (ops, losses) = &registers[&(*file, *cell)];
            let writes = || ops.iter().filter(|op| op.write && op.start < end);
            // Zeros may come from any of several writes.
            let sources = || writes().filter(|write| write.value == *seen);
            if *seen != Seen::Value(0) {
                newest_held = sources().map(|write| (write.start, write.index)).fold(newest_held, Ord::max);
            }
            let written = sources().map(|write| write.end).max().unwrap_or(0);
            let is_safe = |write: &&RegisterOp| !losses.iter().any(|loss| (write.start..=end).contains(loss));
            let later = writes().filter(|write| write.start > written).filter(is_safe);
            oldest_missing = later.map(|write| (write.end, write.index)).fold(oldest_missing, Ord::min);
        }
    }
    if oldest_missing.0 < newest_held.0 {
        let [held, missing] = [newest_held.1, oldest_missing.1].map(|index| &model.history.records[index]);
        return Err(format!("the snapshots of command {take} hold {held:?}, but not the earlier {missing:?}"));
    }
    Ok(())
}

fn changes_are_complete(model: &Model) -> Result<(), String> {
    for unchanged in &model.unchanged {
        let [older, newer] = unchanged.snapshots.map(|snapshot| &model.snapshots[snapshot]);
        let differs = |cell: &&u32| older.content.get(cell).zip(newer.content.get(cell)).is_some_and(|(a, b)| a != b);
        if let Some(cell) = unchanged.cells.iter().find(differs) {
            return Err(format!("cell {cell} differs between {:?} and {:?}, but is not listed", older.id, newer.id));
        }
    }
    Ok(())
}
