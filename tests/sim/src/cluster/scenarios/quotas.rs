//! Scenarios about the restrictions that lease holders enforce: quotas and inode flags.

use super::fixture::{Fixture, ensure, setup, setup_with};
use crate::actor::{AdminOp, AppOp, AppResult, ByteOp, SlotId};
use crate::catalog::Script;
use crate::cluster::{ClusterConfig, MetaActor};
use crate::world::S;
use wire::details::InodeFlags;
use wire::names::{MetaError, MetaOp};
use wire::owner_quotas::OwnerKind;

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "quota-one-writer",
            "a client fills a quota with buffered writes to several files, across a leader change",
            (|mutant| quota_one_writer(mutant, &[AdminOp::SetQuota(20 * PIECE)])) as Script,
        ),
        (
            "quota-set-under-a-lease",
            "a quota is set while a client holds a write lease, and a second client writes too",
            |mutant| quota_set_under_a_lease(mutant, AdminOp::SetQuota(11 * PIECE)),
        ),
        ("quota-of-owners", "a client fills a group's quota within those of the user and the directory", |mutant| {
            let [user, group] = [(OwnerKind::User, 21), (OwnerKind::Group, 20)]
                .map(|(kind, pieces)| AdminOp::SetOwnerQuota(kind, pieces * PIECE));
            quota_one_writer(mutant, &[AdminOp::SetQuota(22 * PIECE), user, group])
        }),
        ("quota-of-a-user-set-under-a-lease", "a user's quota is set while a client holds a write lease", |mutant| {
            quota_set_under_a_lease(mutant, AdminOp::SetOwnerQuota(OwnerKind::User, 11 * PIECE))
        }),
        (
            "flags-under-a-lease",
            "flags are set on a file that another client is writing",
            flags_under_a_lease as Script,
        ),
        (
            "flags-with-a-write-proxy",
            "flags are set on a file that has shared writers",
            flags_with_a_write_proxy as Script,
        ),
    ]
}

const PIECE: u64 = 1500;
/// A file that the fixture has not used.
const FILE: u32 = 7;

/// Submits an administrative operation and lets it complete.
fn administer(c: &mut Fixture, op: AdminOp) -> Result<(), String> {
    let ticket = (1 << 47) + c.driver.world.now();
    ensure(c.driver.world.submit(c.clients[1], ticket, AppOp::Admin(op)), "the client is not running")?;
    c.driver.run_for(S);
    Ok(())
}

/// Writes one piece. Returns false if that fails with `refusal`.
fn write(c: &mut Fixture, client: SlotId, file: u32, at: Option<u64>, refusal: MetaError) -> Result<bool, String> {
    let op = ByteOp::Write { at, data: vec![1; PIECE as usize], buffered: true };
    let index = c.driver.begin(client, AppOp::Bytes { file, op })?;
    match c.driver.wait(index)? {
        AppResult::Failed(why) if why == refusal.to_string() => Ok(false),
        AppResult::Failed(why) => Err(why),
        _ => Ok(true),
    }
}

/// Returns how many of these appends succeed.
fn appends(c: &mut Fixture, turns: impl Iterator<Item = (SlotId, u32)>) -> Result<u64, String> {
    turns.map(|(client, file)| write(c, client, file, None, MetaError::QuotaExceeded).map(u64::from)).sum()
}

fn with_state<T>(c: &mut Fixture, read: impl FnOnce(&meta_state::State) -> T) -> Result<T, String> {
    let leader = c.leader()?;
    Ok(read(c.driver.world.node::<MetaActor>(leader).ok_or("the leader is not running")?.0.state()))
}

/// The lowest of the limits must be 20 pieces.
fn quota_one_writer(mutant: Option<&str>, limits: &[AdminOp]) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    let turns = |count| (0..count).map(move |n| (writer, FILE + n % 3));
    limits.iter().try_for_each(|limit| administer(&mut c, *limit))?;
    let before = appends(&mut c, turns(10))?;
    let leader = c.leader()?;
    c.kill(&[leader]);
    let written = before + appends(&mut c, turns(20))?;
    c.start(&[leader]);
    c.driver.run_for(5 * S);
    let bytes = with_state(&mut c, |state| state.counts().bytes)?;
    ensure(
        (written, bytes) == (20, 20 * PIECE),
        format!("{written} pieces were accepted, and {bytes} bytes are stored"),
    )?;
    ensure(write(&mut c, writer, FILE, Some(0), MetaError::QuotaExceeded)?, "an overwrite was refused")?;
    c.driver.bytes(c.clients[1], FILE, ByteOp::Truncate { size: 0 })?;
    let refilled = appends(&mut c, turns(10))?;
    ensure(refilled == 8, format!("{refilled} pieces were accepted after a file with 8 was truncated"))?;
    c.driver.finish()
}

/// The limit must be 11 pieces.
fn quota_set_under_a_lease(mutant: Option<&str>, limit: AdminOp) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let [early, late] = [(c.clients[0], FILE), (c.clients[1], FILE + 1)];
    appends(&mut c, [early].into_iter())?;
    administer(&mut c, limit)?;
    c.driver.run_for(5 * S);
    let written = appends(&mut c, [early, late].into_iter().cycle().take(60))?;
    ensure((10..=20).contains(&written), format!("two clients wrote {written} pieces where 10 were left"))?;
    c.driver.finish()
}

fn check_flags(mut c: Fixture) -> Result<(), String> {
    let writers = [c.clients[1], c.clients[0]];
    appends(&mut c, writers.into_iter().map(|writer| (writer, FILE)).cycle().take(6))?;
    let listing =
        with_state(&mut c, |state| state.query(&MetaOp::Readdir { ino: meta_state::ROOT, after: vec![], limit: 9 }))?;
    let ino = listing.iter().flat_map(|names| names.inodes()).map(|attr| attr.ino).max().ok_or("there is no file")?;
    for (immutable, append_only) in [(false, true), (true, false), (false, false)] {
        administer(&mut c, AdminOp::SetFlags(ino.0, InodeFlags { immutable, append_only }))?;
        for writer in writers.into_iter().rev().chain(writers) {
            let appended = write(&mut c, writer, FILE, None, MetaError::NotPermitted)?;
            let overwritten = write(&mut c, writer, FILE, Some(0), MetaError::NotPermitted)?;
            ensure(
                (appended, overwritten) == (!immutable, !immutable && !append_only),
                format!(
                    "immutable {immutable}, append-only {append_only}: appended {appended}, overwritten {overwritten}"
                ),
            )?;
        }
    }
    c.driver.finish()
}

fn flags_under_a_lease(mutant: Option<&str>) -> Result<(), String> {
    check_flags(setup_with(ClusterConfig { pages: true, ..ClusterConfig::default() }, mutant)?)
}

fn flags_with_a_write_proxy(mutant: Option<&str>) -> Result<(), String> {
    check_flags(setup(mutant)?)
}
