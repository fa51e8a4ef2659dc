//! Scenarios in which a site is lost with the writer of a large file, and the next holder must not wait for all its chunks.

use super::super::super::{ClusterConfig, Sizes};
use super::super::fixture::ensure;
use super::fixture::{Sites, config};
use crate::actor::{AppResult, ByteOp};
use crate::catalog::Script;
use crate::world::S;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use wire::{MdsToCs, Msg};

/// The large file. The checkers do not interpret its blocks.
const FILE: u32 = 5;
const CHUNKS: u64 = 512;
/// A request may wait for the takeovers of the writer's last chunks, and for the speculative ones that follow a reader's.
const TAKEOVERS_MAX: usize = 64;

pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "site-is-lost-with-a-writer",
            "the next writer of a large file drops the lost members of each chunk that it uses, and needs no takeovers",
            (|mutant| writer_is_lost(mutant, (4, 2), true)) as Script,
        ),
        ("small-site-is-lost-with-a-writer", "the same with one replica in each site", |mutant| {
            writer_is_lost(mutant, (2, 1), true)
        }),
        ("site-is-lost-before-a-read", "the same, but the first request is a read", |mutant| {
            writer_is_lost(mutant, (4, 2), false)
        }),
    ]
}

fn write_to(chunk: u64, byte: u8) -> ByteOp {
    ByteOp::Write { at: Some(chunk << types::CHUNK_LOG2_MIN), data: vec![byte; 4096], buffered: false }
}

fn expect_content(s: &mut Sites, site: usize, chunk: u64, byte: u8) -> Result<(), String> {
    let read = ByteOp::Read { at: chunk << types::CHUNK_LOG2_MIN, length: 4096 };
    let data = s.c.driver.bytes(s.c.clients[site], FILE, read)?;
    ensure(data == AppResult::Bytes(vec![byte; 4096]), format!("chunk {chunk} has wrong data"))
}

fn writer_is_lost(mutant: Option<&str>, replicas: (u8, u8), writes_first: bool) -> Result<(), String> {
    let sizes = Sizes { journal: 8 << 20, segments: 256, ..Sizes::SMALL };
    let mut s = Sites::start(ClusterConfig { sizes, ..config(2, replicas.0.into(), replicas) }, mutant)?;
    let leader = s.c.leader()?;
    let (lost, other) = (s.place_of(leader), 1 - s.place_of(leader));
    for chunk in 0..CHUNKS {
        s.c.driver.bytes(s.c.clients[lost], FILE, write_to(chunk, b'x'))?;
    }
    s.c.driver.flush(s.c.clients[lost], FILE)?;
    s.c.driver.run_for(S);

    let fenced = Rc::new(RefCell::new(BTreeSet::new()));
    let seen = fenced.clone();
    s.c.driver.rule(move |m| {
        if let Msg::MdsToCs(MdsToCs::FenceChunk { chunk, .. }) = m.msg {
            seen.borrow_mut().insert(*chunk);
        }
        crate::world::Verdict::Pass
    });
    let expect_few_takeovers = |what: &str| {
        let count = fenced.take().len();
        ensure(count <= TAKEOVERS_MAX, format!("{what} needed {count} takeovers"))
    };
    s.power_off(lost);
    if !writes_first {
        expect_content(&mut s, other, 1, b'x')?;
        expect_few_takeovers("the first read")?;
    }
    let written = Vec::from_iter((0..100).map(|nth| nth * 389 % CHUNKS));
    for chunk in &written {
        s.c.driver.bytes(s.c.clients[other], FILE, write_to(*chunk, b'y'))?;
    }
    expect_few_takeovers("the writes")?;
    s.c.driver.flush(s.c.clients[other], FILE)?;

    // The site that has returned must serve the new content by itself.
    s.power_on(lost);
    s.settle()?;
    s.power_off(other);
    for chunk in (0..CHUNKS).step_by(3) {
        expect_content(&mut s, lost, chunk, if written.contains(&chunk) { b'y' } else { b'x' })?;
    }
    s.power_on(other);
    s.settle()?;
    s.c.driver.finish()
}
