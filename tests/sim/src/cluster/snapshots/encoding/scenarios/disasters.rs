//! Scenarios in which the metadata goes back in time, a stripe loses too many servers, or the space runs out.

use super::{FILE, GATEWAY, READER, Request, Run, SCHEME, ensure};
use crate::actor::Role;
use crate::cluster::ChunkActor;
use crate::cluster::snapshots::cells;
use crate::world::{MS, S};
use client::{ClientAnswer, ClientError, ClientOp};
use types::{CsId, InodeId, Scheme};
use wire::Msg;
use wire::admin::{AdminMsg, Reply};
use wire::names::MetaOp;
use wire::settings::{FILL_MARGIN, RESERVE_LIMIT, TRASH_HOURS};

/// What happens after a backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Later {
    Encoded,
    EncodedAgain,
    Decoded,
    RoundTrip,
    Moved,
}

/// What the backup knows may still be in the servers' trash.
pub fn restored(mutant: Option<&str>, later: Later) -> Result<(), String> {
    ["0", "1"].into_iter().try_for_each(|hours| {
        restored_with_trash(mutant, later, hours).map_err(|why| format!("with a trash of {hours} h: {why}"))
    })
}

fn restored_with_trash(mutant: Option<&str>, later: Later, hours: &str) -> Result<(), String> {
    let mut run = Run::with_chunk(mutant)?;
    run.configure(TRASH_HOURS.name, hours)?;
    run.snapshot()?;
    if !matches!(later, Later::Encoded | Later::RoundTrip) {
        run.convert()?;
    }
    run.write(GATEWAY, FILE, 0)?;
    run.snapshot()?;
    run.read_everything()?;
    run.run_for(6 * S)?;
    let backup = run.state()?.clone();
    let schemes: &[_] = match later {
        Later::Encoded | Later::EncodedAgain => &[Some(SCHEME)],
        Later::Decoded => &[None],
        Later::RoundTrip => &[Some(SCHEME), None],
        Later::Moved => &[],
    };
    for scheme in schemes {
        run.want(*scheme)?;
        run.convert()?;
    }
    let drained = if later == Later::Moved { run.stripe()?.1.servers().take(3).collect() } else { Vec::new() };
    for &cs in &drained {
        run.administer(MetaOp::ReleaseCs { cs, force: false })?;
        run.eventually(|run| ensure(run.cluster.survey.slot_of(cs).is_none(), "the server was not drained"))?;
        run.run_for(4 * S)?;
    }
    run.await_no_garbage()?;
    run.run_for(S)?;
    run.restore(&backup)?;
    // The restore waits for the servers that the backup knows.
    drained.into_iter().try_for_each(|cs| run.administer(MetaOp::ReleaseCs { cs, force: true }))?;
    run.eventually(|run| ensure(run.state()?.restore().is_some_and(|restore| restore.is_finished), "no restore"))?;
    run.state()?.check()?;
    let reported = Vec::from_iter(run.state()?.reported_files(InodeId::NONE));
    ensure(reported.is_empty(), &format!("nothing was written, but the report is {reported:?}"))?;
    run.read_everything()?;
    // The restored records must also be fit for further conversions.
    for scheme in [Some(SCHEME), None] {
        run.write(GATEWAY, FILE, 256)?;
        run.want(scheme)?;
        run.insist("convert the file", |run| Ok(run.try_convert()?.is_none()))?;
        run.read_everything()?;
    }
    Ok(())
}

fn read(run: &mut Run, cell: u32) -> Result<u64, String> {
    let read = ClientOp::Read { ino: run.ino(FILE), offset: cells::bytes(cell), length: cells::CELL };
    run.submit(run.clients[READER], Request::Other(read)).ok_or_else(|| "the reader is down".into())
}

/// Stops three of a stripe's four servers. Reads wait for them until they are given up.
fn give_up(run: &mut Run) -> Result<Vec<CsId>, String> {
    let (servers, slots) = (Vec::from_iter(run.stripe()?.1.servers().take(3)), run.shard_slots()?);
    slots[..3].iter().for_each(|slot| run.world.kill(*slot));
    let ticket = read(run, 0)?;
    run.run_for(15 * S)?;
    ensure(run.pending.contains_key(&ticket), "the read must wait for servers that may return")?;
    servers.iter().try_for_each(|cs| run.administer(MetaOp::ReleaseCs { cs: *cs, force: true }))?;
    for ticket in [Some(ticket), None] {
        let ticket = ticket.map_or_else(|| read(run, 256), Ok)?;
        let reply = run.wait(ticket)?;
        ensure(matches!(reply, Some(Err(ClientError::DataLost))), &format!("the read ended with {reply:?}"))?;
    }
    ensure(run.state()?.lost_chunks().len() == 1, "the stripe is not marked as lost")?;
    Ok(servers)
}

pub fn given_up(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_servers(mutant, 7)?;
    [0, 2, 256, 510].into_iter().try_for_each(|cell| run.write(GATEWAY, FILE, cell))?;
    run.want(Some(SCHEME))?;
    run.convert()?;
    give_up(&mut run)?;
    run.world.clear_faults();
    run.eventually(|run| ensure(run.state()?.lost_chunks().is_empty(), "the stripe is still marked as lost"))?;
    run.run_for(2 * S)?;
    run.read_everything()?;
    run.settle()?;
    run.finish()?;

    give_up(&mut run)?;
    for allow_zeros in [false, true] {
        let request = wire::admin::Request::AcceptLoss { files: vec![run.ino(FILE)], allow_zeros };
        let left = run.ask(AdminMsg::Request(request).into(), |reply| match reply {
            Msg::Admin(reply) => {
                if let AdminMsg::Reply(Reply::Files(left)) = &**reply {
                    Some(left.len())
                } else {
                    None
                }
            }
            _ => None,
        })?;
        ensure(left == usize::from(!allow_zeros), "only zeros can replace the stripe")?;
    }
    run.run_for(2 * S)?;
    let ticket = read(&mut run, 0)?;
    let reply = run.wait(ticket)?;
    let is_zeros = matches!(&reply, Some(Ok(ClientAnswer::Data(data))) if data[..] == [0; cells::CELL as usize]);
    ensure(is_zeros, &format!("after the loss was accepted, the read ended with {reply:?}"))?;
    run.write(GATEWAY, FILE, 0)?;
    run.await_no_garbage()
}

/// Returns how many thousandths of the emptiest server are in use.
fn least_usage(run: &mut Run) -> u64 {
    let slots = run.world.slots_of(Role::Cs);
    let usage = |slot| {
        let usage = run.world.node::<ChunkActor>(slot)?.0.store().usage();
        Some((usage.allocated_blocks + usage.journal_blocks) * 1000 / (usage.capacity_blocks + usage.growable_blocks?))
    };
    slots.into_iter().filter_map(usage).min().unwrap_or(0)
}

pub fn nearly_full(mutant: Option<&str>) -> Result<(), String> {
    const STEP: u32 = 256 << 10;
    let mut run = Run::with_servers(mutant, 3)?;
    let (ino, writer, mut size) = (run.ino(FILE), run.clients[GATEWAY], 0);
    let content =
        |offset: u64| cells::fill(0, &Vec::from_iter((0..STEP / cells::CELL).map(|cell| offset + u64::from(cell) + 1)));
    // The servers fill up as those of an older release do, so their emergency reserves will be incomplete.
    run.configure(RESERVE_LIMIT.name, "0")?;
    run.configure(FILL_MARGIN.name, "1")?;
    while least_usage(&mut run) < 970 {
        let write = ClientOp::Write { ino, offset: size, data: content(size), buffered: false };
        let reply = run.call(writer, Request::Other(write))?;
        ensure(matches!(reply, Some(Ok(_))), &format!("the write at {size} ended with {reply:?}"))?;
        size += u64::from(STEP);
        run.run_for(20 * MS)?;
    }
    run.configure(FILL_MARGIN.name, &FILL_MARGIN.default.to_string())?;
    run.configure(RESERVE_LIMIT.name, &RESERVE_LIMIT.default.to_string())?;
    run.run_for(2 * S)?;
    run.want(Some(Scheme { data: 2, parity: 1 }))?;
    run.configure(wire::settings::ENCODING_PAUSED.name, "0")?;
    run.await_conversions()?;
    for offset in (0..size).step_by(STEP as usize) {
        let reply = run.call(writer, Request::Other(ClientOp::Read { ino, offset, length: STEP }))?;
        ensure(matches!(reply, Some(Ok(ClientAnswer::Data(data))) if data == content(offset)), "the content differs")?;
    }
    Ok(())
}
