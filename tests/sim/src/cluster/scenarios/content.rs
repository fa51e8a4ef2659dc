//! Scenarios about file content: truncation, zero writes, buffered writes, inline data and front-end notifications.

use super::super::Application;
use super::fixture::{Fixture, expect_value, setup};
use crate::actor::{AppOp, AppResult, ByteOp, SlotId};
use crate::block::Seen;
use crate::catalog::Script;
use crate::world::{MS, S, Verdict};
use client::Event;
use std::cell::Cell;
use std::rc::Rc;
use wire::names::MetaOp;
use wire::{DataCtl, FromMds, Msg, ToMds};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "truncate-then-extend",
            "truncated data does not reappear when the file grows again",
            truncate_then_extend as Script,
        ),
        (
            "truncate-then-client-crash",
            "a client truncates a file and dies, and another client extends it",
            truncate_then_client_crash as Script,
        ),
        (
            "truncate-then-total-power-loss",
            "a file is truncated and extended, then all hosts lose power",
            truncate_then_total_power_loss as Script,
        ),
        (
            "write-queued-during-truncate",
            "a write is queued while another client truncates the file; the zeroing must precede the write",
            write_queued_during_truncate as Script,
        ),
        (
            "write-queued-during-inline-write",
            "a write is queued while another client stores inline data in the inode",
            write_queued_during_inline_write as Script,
        ),
        (
            "truncate-during-leader-change",
            "the leader dies while a file is being truncated",
            truncate_during_leader_change as Script,
        ),
        (
            "truncate-within-a-block",
            "after an unaligned truncation, the rest of the block reads as zeros",
            truncate_within_a_block as Script,
        ),
        (
            "zeros-and-extents",
            "zero writes cover partial blocks, whole blocks and holes, and the extents are reported correctly",
            zeros_and_extents as Script,
        ),
        (
            "buffered-becomes-records",
            "small buffered writes are coalesced into large records",
            buffered_becomes_records as Script,
        ),
        ("buffered-and-recalled", "another client reads data that is still buffered", buffered_and_recalled as Script),
        (
            "buffered-and-revoked",
            "a client with buffered writes is partitioned, and its next flush reports the loss exactly once",
            buffered_and_revoked as Script,
        ),
        (
            "recall-during-read-modify-write",
            "a lease is recalled during the read for a partial block write, after more data has been buffered",
            recall_during_read_modify_write as Script,
        ),
        (
            "buffered-over-leader-change",
            "buffered writes survive a leader change",
            buffered_over_leader_change as Script,
        ),
        ("small-files", "small files are stored inline and move to chunks when they grow", small_files as Script),
        ("small-file-power", "all hosts lose power while inline data is moving to a chunk", small_file_power as Script),
        ("appends-of-two", "appends from two clients do not overlap", appends_of_two as Script),
        (
            "size-includes-own-writes",
            "a writer queries the file size and returns its lease before the reply arrives",
            size_includes_own_writes as Script,
        ),
        ("front-end-cache", "a caching front end is notified before its lease is returned", front_end_cache as Script),
    ]
}

fn write(at: u64, data: &[u8], buffered: bool) -> ByteOp {
    ByteOp::Write { at: Some(at), data: data.to_vec(), buffered }
}
fn append(data: &[u8], buffered: bool) -> ByteOp {
    ByteOp::Write { at: None, data: data.to_vec(), buffered }
}

impl Fixture {
    fn expect_bytes(&mut self, slot: SlotId, file: u32, at: u64, want: &[u8]) -> Result<(), String> {
        let length = want.len() as u32 + 7;
        match self.driver.bytes(slot, file, ByteOp::Read { at, length })? {
            AppResult::Bytes(b) if b == want => Ok(()),
            AppResult::Bytes(b) => {
                let place = b.iter().zip(want).position(|(a, b)| a != b);
                Err(format!("read {} bytes at {at}, expected {}; first mismatch at {place:?}", b.len(), want.len()))
            }
            other => Err(format!("read at {at}: {other:?}")),
        }
    }
    fn expect_zero(&mut self, slot: SlotId, blocks: &[u32]) -> Result<(), String> {
        for b in blocks {
            match self.driver.read(slot, 0, *b)? {
                Seen::Value(0) => {}
                other => return Err(format!("truncated block {b} reads as {other:?}")),
            }
        }
        Ok(())
    }
    fn expect_flush(&mut self, slot: SlotId, file: u32, should_succeed: bool) -> Result<(), String> {
        let index = self.driver.begin(slot, AppOp::Flush { file })?;
        match (self.driver.wait(index)?, should_succeed) {
            (AppResult::Done, true) | (AppResult::Failed(_), false) => Ok(()),
            (other, _) => Err(format!("flush of file {file}: {other:?}")),
        }
    }
}

fn truncate_then_extend(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    for (truncater, grower) in [(a, a), (a, b), (b, a)] {
        for block in 0..4 {
            c.driver.write(a, 0, block)?;
        }
        c.driver.truncate(truncater, 0, 1)?;
        c.expect_zero(b, &[1, 2, 3])?;
        let value = c.driver.write(grower, 0, 3)?;
        c.expect_zero(b, &[1, 2])?;
        expect_value("read after the hole", c.driver.read(a, 0, 3)?, value)?;
        c.expect_zero(a, &[1, 2])?;
    }
    // Extend the file without writing.
    c.driver.truncate(a, 0, 2)?;
    c.driver.truncate(a, 0, 4)?;
    c.expect_zero(b, &[2, 3])?;
    c.driver.finish()
}

fn truncate_then_client_crash(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    for block in 0..4 {
        c.driver.write(a, 0, block)?;
    }
    c.driver.flush(a, 0)?;
    c.driver.truncate(a, 0, 1)?;
    c.driver.begin(a, AppOp::Write { file: 0, block: 3, values: vec![900_001], buffered: false })?;
    c.driver.run_for(MS);
    c.kill(&[a]);
    c.driver.write(b, 0, 2)?;
    c.expect_zero(b, &[1])?;
    c.driver.finish()
}

fn truncate_then_total_power_loss(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    for block in 0..4 {
        c.driver.write(a, 0, block)?;
    }
    c.driver.write(a, 0, 255)?;
    c.driver.flush(a, 0)?;
    c.driver.truncate(a, 0, 1)?;
    // Extend into the second chunk, whose records survive independently of the first.
    c.driver.write(a, 0, 256)?;
    c.power_cycle_all();
    c.driver.run_for(20 * S);
    c.expect_zero(b, &[1, 2, 3, 255])?;
    c.driver.write(b, 0, 300)?;
    c.expect_zero(a, &[1, 2, 3, 255])?;
    c.driver.finish()
}

fn truncate_during_leader_change(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    for round in 0..3 {
        for block in 0..4 {
            c.driver.write(a, 0, block)?;
        }
        let index = c.driver.begin(a, AppOp::Truncate { file: 0, blocks: 1 })?;
        c.driver.run_for(round * MS / 2);
        let leader = c.leader()?;
        c.kill(&[leader]);
        if c.driver.wait(index)? != AppResult::Done {
            return Err(format!("a truncation failed during a leader change: {:?}", c.driver.result(index)));
        }
        c.start(&[leader]);
        let writer = if round == 1 { b } else { a };
        c.driver.write(writer, 0, 3)?;
        c.expect_zero(b, &[1, 2])?;
        c.driver.run_for(3 * S);
    }
    c.driver.finish()
}

fn truncate_within_a_block(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let mut model = vec![7u8; 20_000];
    c.driver.bytes(a, 7, write(0, &model, false))?;
    for (size, grow) in [(10_000, 15_000), (4096, 4097), (4095, 9000), (5000, 5001), (1, 30_000)] {
        c.driver.bytes(a, 7, ByteOp::Truncate { size })?;
        model.truncate(size as usize);
        c.expect_bytes(b, 7, 0, &model)?;
        c.driver.bytes(b, 7, write(grow, &[9], false))?;
        model.resize(grow as usize, 0);
        model.push(9);
        c.expect_bytes(a, 7, 0, &model)?;
        c.driver.bytes(a, 7, write(0, &[5; 3000], true))?;
        let n = model.len().min(3000);
        model[..n].fill(5);
        model.resize(model.len().max(3000), 5);
    }
    c.expect_bytes(b, 7, 0, &model)?;
    c.driver.finish()
}

fn zeros_and_extents(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let mut model = vec![3u8; 64 << 10];
    c.driver.bytes(a, 7, write(0, &model, false))?;
    let zero = |at: u64, length: u64, discard, keep_size| ByteOp::Zero { at, length, discard, keep_size };
    for (at, length, discard) in [(100, 50, false), (4000, 9000, true), (16384, 8192, true), (40_000, 4096, false)] {
        c.driver.bytes(a, 7, zero(at, length, discard, true))?;
        model[at as usize..(at + length) as usize].fill(0);
        c.expect_bytes(b, 7, 0, &model)?;
    }
    // Zeroing past the end stores nothing, and extends the file unless `keep_size` is set.
    c.driver.bytes(a, 7, zero(60 << 10, 3 << 20, true, true))?;
    model[60 << 10..].fill(0);
    c.expect_bytes(b, 7, 0, &model)?;
    c.driver.bytes(a, 7, zero(62 << 10, 3 << 20, false, false))?;
    let end = (62u64 << 10) + (3 << 20);
    match c.driver.bytes(b, 7, ByteOp::Extents { at: 0, length: 1 << 30 })? {
        AppResult::Extents(e) => {
            let total: u64 = e.iter().map(|x| x.1).sum();
            let data: u64 = e.iter().filter(|x| x.2).map(|x| x.1).sum();
            let holes = e.iter().filter(|x| !x.2).map(|x| (x.0, x.1));
            if total != end || data > 60 << 10 || !holes.clone().any(|h| h == (16384, 8192)) {
                return Err(format!("unexpected extents for a file of {end} bytes: {e:?}"));
            }
        }
        other => return Err(format!("extents: {other:?}")),
    }
    // Zeroing a hole must not allocate a chunk.
    c.driver.bytes(a, 7, zero(1 << 20, 1 << 20, false, true))?;
    let survey = &mut c.driver.system.survey;
    survey.refresh(&mut c.driver.world, 8);
    let chunks = survey.chunks().iter().filter(|x| x.file == Some(7)).count();
    if chunks != 1 {
        return Err(format!("zeroing allocated chunks: expected 1, found {chunks}"));
    }
    c.driver.finish()
}

fn buffered_becomes_records(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    c.driver.bytes(a, 7, write(0, &[1; 5000], false))?;
    c.driver.run_for(S);
    let writes = c.driver.rule_count(move |m| m.from == a && matches!(m.msg, Msg::Write(_)));
    let mut model = vec![1u8; 5000];
    for i in 0..300u64 {
        let at = i * 3500;
        c.driver.bytes(a, 7, write(at, &[i as u8; 3500], true))?;
        model.resize(model.len().max(at as usize + 3500), 0);
        model[at as usize..at as usize + 3500].fill(i as u8);
    }
    if writes.get() > 0 {
        return Err(format!("{} records were sent before the flush", writes.get()));
    }
    let tail = model.len() - 9000;
    c.expect_bytes(a, 7, tail as u64, &model[tail..])?;
    c.driver.flush(a, 7)?;
    // 1.05 MB in records of 64 KiB, to three members each.
    if writes.get() > 3 * 17 {
        return Err(format!("{} messages for 17 records", writes.get()));
    }
    c.expect_bytes(b, 7, 0, &model)?;
    // Buffered data is also written out by age, without a flush.
    c.driver.bytes(a, 7, write(0, &[8; 100], true))?;
    let before = writes.get();
    c.driver.run_for(2 * S);
    if writes.get() == before {
        return Err("buffered data was not written out within two seconds".into());
    }
    c.driver.finish()
}

fn buffered_and_recalled(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    for round in 0..6u32 {
        let (writer, reader) = if round % 2 == 0 { (a, b) } else { (b, a) };
        let value = c.driver.buffer(writer, 0, round % 3)?;
        expect_value("read of the client's own buffer", c.driver.read(writer, 0, round % 3)?, value)?;
        expect_value("read after the recall", c.driver.read(reader, 0, round % 3)?, value)?;
    }
    c.driver.flush(a, 0)?;
    c.driver.flush(b, 0)?;
    c.driver.finish()
}

fn buffered_and_revoked(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    c.driver.write(a, 0, 0)?;
    let servers: Vec<SlotId> = c.mds.iter().chain(&c.cs).copied().collect();
    c.partition(a, &servers);
    c.driver.buffer(a, 0, 1)?;
    let value = c.driver.write(b, 0, 1)?;
    c.driver.run_for(2 * S);
    c.heal_partition(a, &servers);
    c.expect_flush(a, 0, false)?;
    c.expect_flush(a, 0, true)?;
    expect_value("read of the other client's write", c.driver.read(a, 0, 1)?, value)?;
    c.driver.finish()
}

fn recall_during_read_modify_write(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let mut model = vec![1u8; 5000];
    c.driver.bytes(a, 7, write(0, &model, false))?;
    c.driver.bytes(a, 7, append(&[2; 100], true))?;
    let rule = c.hold(move |from, _, m| from == a && matches!(m, Msg::Data(DataCtl::Read { .. })));
    let flush = c.driver.begin(a, AppOp::Flush { file: 7 })?;
    c.until_held("the read of the last block", S)?;
    c.driver.bytes(a, 7, append(&[3; 100], true))?;
    let read = c.driver.begin(b, AppOp::Bytes { file: 7, op: ByteOp::Read { at: 0, length: 8192 } })?;
    c.driver.run_for(300 * MS);
    c.driver.world.remove_rule(rule);
    c.driver.world.release(true, |_, _, _| true);
    match c.driver.wait(flush)? {
        AppResult::Done => {}
        other => return Err(format!("a live client lost buffered writes that it had acknowledged: {other:?}")),
    }
    model.extend([[2; 100], [3; 100]].concat());
    match c.driver.wait(read)? {
        AppResult::Bytes(seen) if seen == model => {}
        other => return Err(format!("another client read {other:?}")),
    }
    c.expect_flush(a, 7, true)?;
    c.driver.finish()
}

fn buffered_over_leader_change(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    for _ in 0..3 {
        let value = c.driver.buffer(a, 0, 1)?;
        let leader = c.leader()?;
        c.kill(&[leader]);
        c.driver.flush(a, 0)?;
        c.start(&[leader]);
        expect_value("read after the leader change", c.driver.read(b, 0, 1)?, value)?;
        c.driver.run_for(3 * S);
    }
    c.driver.finish()
}

fn small_files(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let data = c.driver.rule_count(|m| matches!(m.msg, Msg::Write(_)));
    let bodies = c.driver.rule_count(|m| matches!(m.msg, Msg::ToMds(ToMds::Meta { op: MetaOp::SetBody { .. }, .. })));
    c.driver.bytes(a, 11, write(0, b"hello", true))?;
    c.driver.bytes(a, 11, append(b" world", true))?;
    c.expect_bytes(a, 11, 0, b"hello world")?;
    c.driver.flush(a, 11)?;
    if (data.get(), bodies.get()) != (0, 1) {
        return Err(format!(
            "a small file caused {} records and {} inline writes, expected 0 and 1",
            data.get(),
            bodies.get()
        ));
    }
    c.expect_bytes(b, 11, 0, b"hello world")?;
    c.driver.bytes(b, 11, write(0, b"J", true))?;
    c.expect_bytes(a, 11, 0, b"Jello world")?;
    c.driver.bytes(a, 11, ByteOp::Truncate { size: 5 })?;
    c.expect_bytes(b, 11, 0, b"Jello")?;
    // The files outgrow inline storage, one by a buffered write and one by an unbuffered write.
    c.driver.bytes(b, 11, write(3000, b"far", true))?;
    let mut model = b"Jello".to_vec();
    model.resize(3000, 0);
    model.extend_from_slice(b"far");
    c.expect_bytes(b, 11, 0, &model)?;
    c.expect_bytes(a, 11, 0, &model)?;
    c.driver.bytes(a, 12, write(0, b"x", true))?;
    c.driver.flush(a, 12)?;
    c.driver.bytes(b, 12, write(1, b"y", false))?;
    c.expect_bytes(a, 12, 0, b"xy")?;
    c.driver.finish()
}

fn small_file_power(mutant: Option<&str>) -> Result<(), String> {
    for at in 0..12 {
        let mut c = setup(mutant)?;
        let (a, b) = (c.clients[0], c.clients[1]);
        c.driver.bytes(a, 11, write(0, b"precious", true))?;
        c.driver.flush(a, 11)?;
        let op = AppOp::Bytes { file: 11, op: write(100_000, b"far", false) };
        c.driver.begin(a, op)?;
        c.driver.run_for(at * 400_000);
        c.power_cycle_all();
        c.driver.run_for(20 * S);
        match c.driver.bytes(b, 11, ByteOp::Read { at: 0, length: 8 })? {
            AppResult::Bytes(x) if x == b"precious" => {}
            other => {
                return Err(format!("wrong data after a power loss at step {at} of moving inline data: {other:?}"));
            }
        }
        c.driver.finish()?;
    }
    Ok(())
}

fn appends_of_two(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let mut model = Vec::new();
    for i in 0..40u8 {
        let slot = if i % 3 == 0 { a } else { b };
        let data = vec![i + 1; 200 + usize::from(i) * 37];
        match c.driver.bytes(slot, 7, append(&data, i % 2 == 0))? {
            AppResult::Placed(at) if at == model.len() as u64 => model.extend_from_slice(&data),
            other => return Err(format!("append {i} to {} bytes: {other:?}", model.len())),
        }
    }
    c.expect_bytes(a, 7, 0, &model)?;
    c.expect_bytes(b, 7, 0, &model)?;
    // Both clients append concurrently.
    let mut open = Vec::new();
    for i in 0..20u8 {
        for slot in [a, b] {
            let op = AppOp::Bytes { file: 7, op: append(&vec![100 + i; 1000], i % 2 == 0) };
            open.push(c.driver.begin(slot, op)?);
        }
    }
    let mut places = Vec::new();
    for index in open {
        match c.driver.wait(index)? {
            AppResult::Placed(at) => places.push(at),
            other => return Err(format!("a concurrent append failed: {other:?}")),
        }
    }
    places.sort_unstable();
    let base = model.len() as u64;
    if places.iter().enumerate().any(|(i, at)| *at != base + 1000 * i as u64) {
        return Err(format!("appends after offset {base} overlap or leave gaps: {places:?}"));
    }
    c.driver.finish()
}

/// The leader's reply has an outdated size, which the writer corrects from its own state. That must still work if the
/// lease has been returned, or is being returned, when the reply arrives.
fn size_includes_own_writes(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    let leader = c.leader()?;
    for (blocks, which) in [(1, "the size reply"), (2, "the lease return acknowledgement")] {
        c.driver.read(b, 0, 0)?;
        c.driver.write(a, 0, blocks)?;
        let held = c.hold(move |from, to, m| {
            let late = match which {
                "the size reply" => matches!(m, Msg::FromMds(FromMds::MetaOk { .. })),
                _ => matches!(m, Msg::FromMds(FromMds::ReturnOk { .. })),
            };
            late && from == leader && to == a
        });
        let asked = |c: &mut Fixture| c.driver.begin(a, AppOp::Bytes { file: 0, op: ByteOp::Length });
        let mut index = asked(&mut c)?;
        c.driver.begin(b, AppOp::Read { file: 0, block: 0, count: 1 })?;
        c.until_held(which, S)?;
        c.driver.run_for(100 * MS);
        if which != "the size reply" {
            index = asked(&mut c)?;
            c.driver.run_for(100 * MS);
        }
        c.driver.world.remove_rule(held);
        c.driver.world.release(true, |_, _, _| true);
        let want = u64::from(blocks + 1) * u64::from(types::BLOCK);
        match c.driver.wait(index)? {
            AppResult::Length(n) if n == want => {}
            other => return Err(format!("{which} was delayed: got {other:?}, but the file has {want} bytes")),
        }
    }
    c.driver.finish()
}

fn front_end_cache(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (a, b) = (c.clients[0], c.clients[1]);
    c.driver.write(a, 0, 0)?;
    c.driver.bytes(a, 0, ByteOp::Cached)?;
    let index = c.driver.begin(b, AppOp::Read { file: 0, block: 0, count: 1 })?;
    c.driver.run_for(200 * MS);
    if c.driver.result(index).is_some() {
        return Err("the lease was returned before the front end confirmed the invalidation".into());
    }
    let app = c.driver.world.node::<Application>(a).ok_or("the client is not running")?;
    let events = app.events();
    let Some(&Event::Revoke { ino, .. }) = events.first() else {
        return Err(format!("expected a Revoke event, got {events:?}"));
    };
    // The front end never confirms, but the lease is still returned after a timeout.
    c.driver.wait(index)?;
    let app = c.driver.world.node::<Application>(a).ok_or("the client is not running")?;
    if app.client.view_of(ino).is_some() {
        return Err("the client has a view of a file without a lease".into());
    }
    // The front end must also be notified when the lease is revoked by force.
    c.driver.write(a, 0, 0)?;
    c.driver.bytes(a, 0, ByteOp::Cached)?;
    let servers: Vec<SlotId> = c.mds.iter().chain(&c.cs).copied().collect();
    c.partition(a, &servers);
    c.driver.write(b, 0, 0)?;
    c.heal_partition(a, &servers);
    c.driver.run_for(2 * S);
    let app = c.driver.world.node::<Application>(a).ok_or("the client is not running")?;
    let events = app.events();
    let revoked = |e: &Event| matches!(e, Event::Revoke { ino: i, .. } if *i == ino);
    if !events.iter().any(revoked) {
        return Err(format!("expected a Revoke event for the revoked lease, got {events:?}"));
    }
    c.driver.finish()
}

/// Starts a write on the first client that stays queued for its chunk. Until the returned rule is removed, its chunk
/// map request is dropped, as is its request for a new lease.
fn queue_write(c: &mut Fixture, file: u32, block: u32) -> Result<(usize, u64, u32), String> {
    let waits = c.clients[0];
    let begin = Rc::new(Cell::new(false));
    let began = Rc::clone(&begin);
    let lost = c.driver.rule(move |m| match m.msg {
        Msg::ToMds(ToMds::Map { .. }) if m.from == waits => Verdict::Drop,
        Msg::ToMds(ToMds::Meta { op: MetaOp::Open { .. }, .. }) if m.from == waits && began.get() => Verdict::Drop,
        _ => Verdict::Pass,
    });
    let (index, value) = c.driver.begin_write(waits, file, block)?;
    c.driver.run_for(100 * MS);
    begin.set(true);
    Ok((index, value, lost))
}

/// The range beyond a truncated end is zeroed before anything is written there. A write dequeued under an earlier lease
/// must also wait for that, or the later zeroing would erase it.
fn write_queued_during_truncate(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (waits, cuts) = (c.clients[0], c.clients[1]);
    let (index, value, lost) = queue_write(&mut c, 0, 296)?;
    c.driver.write(cuts, 0, 316)?;
    c.driver.truncate(cuts, 0, 276)?;
    c.driver.world.remove_rule(lost);
    c.driver.wait(index)?;
    c.driver.write(waits, 0, 356)?;
    let seen = c.driver.read(waits, 0, 296)?;
    expect_value("read after the file grew again", seen, value)?;
    c.driver.finish()
}

/// Inline data written by another client must move to a chunk before a queued write goes there.
fn write_queued_during_inline_write(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let small = c.clients[1];
    let (index, value, lost) = queue_write(&mut c, 11, 3)?;
    c.driver.bytes(small, 11, write(0, b"small", true))?;
    c.driver.flush(small, 11)?;
    c.driver.world.remove_rule(lost);
    c.driver.wait(index)?;
    let seen = c.driver.read(small, 11, 3)?;
    expect_value("read of the write that was queued", seen, value)?;
    match c.driver.bytes(small, 11, ByteOp::Read { at: 0, length: 5 })? {
        AppResult::Bytes(b) if b == b"small" => {}
        other => return Err(format!("wrong inline data: {other:?}")),
    }
    c.driver.finish()
}
