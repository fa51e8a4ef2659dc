//! Trials in which one host preempts another while something goes wrong. The victim uses path 0 and the survivor path 1.
//! Each trial starts and ends with both gateways running, and returns a word for what it saw.

use super::{Action, Commands, Paths, Status};
use crate::block_client::{BlockClient, IscsiClient, Outcome, Request};
use crate::manual_cluster::TIMEOUT;
use crate::process::wait_until;
use crate::rng::Rng;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use std::thread::sleep;
use std::time::{Duration, Instant};

const VICTIM: u64 = 0xa;
const SURVIVOR: u64 = 0xb;
/// The number of the victim's writes in flight.
const DEPTH: u16 = 32;
/// With `DEPTH` of them, more than a gateway can hand to a stopped chunk server.
const LARGE_WRITE: usize = 256 << 10;
const SMALL_WRITE: usize = 4096;
/// A gateway that is silent for so long is waiting for storage.
const SILENCE: Duration = Duration::from_millis(50);

pub type Trial = fn(&mut Paths<'_>, round: u64, &Rng) -> Result<&'static str>;

/// Returns the two hosts. The victim holds the reservation, and has no unit attention.
fn prepare(paths: &Paths<'_>) -> Result<(IscsiClient, IscsiClient)> {
    let (mut victim, mut survivor) = (paths.connect("victim", 0)?, paths.connect("survivor", 1)?);
    survivor.change(0, Action::Register(SURVIVOR))?;
    survivor.change(SURVIVOR, Action::Clear)?;
    survivor.change(0, Action::Register(SURVIVOR))?;
    victim.change(0, Action::Register(VICTIM))?;
    victim.change(VICTIM, Action::Reserve)?;
    survivor.take_attentions()?;
    Ok((victim, survivor))
}

/// A part of the disk with one extent for each write in flight.
struct Area {
    extent: usize,
}

impl Area {
    /// Clears the area. Odd rounds have large writes.
    fn new(host: &mut IscsiClient, round: u64) -> Result<Area> {
        let area = Area { extent: if round % 2 == 1 { LARGE_WRITE } else { SMALL_WRITE } };
        ensure!(host.write(0, &vec![0; area.size()])? == Outcome::Good, "the first write has failed");
        Ok(area)
    }

    fn size(&self) -> usize {
        self.extent * usize::from(DEPTH)
    }

    /// Queues one write to each extent. Their tags start at `first`.
    fn submit(&self, host: &mut IscsiClient, first: u16, length: usize, byte: u8) {
        for n in 0..DEPTH {
            let offset = (usize::from(n) * self.extent) as u64;
            host.submit(first + n, Request::Write { offset, data: &vec![byte; length], fua: false });
        }
    }

    fn read(&self, host: &mut IscsiClient) -> Result<Vec<u8>> {
        host.read(0, self.size())
    }

    /// Checks through both paths that the area has this content, and that the victim cannot write.
    fn verify(&self, expected: &[u8], victim: &mut IscsiClient, survivor: &mut IscsiClient) -> Result<()> {
        ensure!(victim.write(0, &[9; 512])? == Outcome::Conflict, "the victim can still write");
        for host in [victim, survivor] {
            let changed = self.read(host)?.iter().zip(expected).position(|(found, expected)| found != expected);
            ensure!(changed.is_none(), "the byte at {changed:?} has changed after the preemption");
        }
        Ok(())
    }
}

fn signal_chunk_server(paths: &mut Paths<'_>, signal: Signal) -> Result<()> {
    Ok(paths.cluster.process("cs1")?.signal(signal)?)
}

/// The victim's gateway is frozen with writes in its queue and in its socket, and thaws after the preemption.
pub fn frozen_gateway(paths: &mut Paths<'_>, round: u64, rng: &Rng) -> Result<&'static str> {
    let (mut victim, mut survivor) = prepare(paths)?;
    let area = Area::new(&mut victim, round)?;
    area.submit(&mut victim, 0, area.extent, 1);
    if area.extent == LARGE_WRITE {
        signal_chunk_server(paths, Signal::SIGSTOP)?;
        victim.poll(SILENCE)?;
    } else {
        victim.send_queued()?;
        sleep(Duration::from_micros(rng.below(1000)));
    }
    paths.gateway(0)?.signal(Signal::SIGSTOP)?;
    signal_chunk_server(paths, Signal::SIGCONT)?;
    let stat = format!("/proc/{}/stat", paths.gateway(0)?.pid());
    wait_until("the gateway to stop", TIMEOUT, || std::fs::read_to_string(&stat).is_ok_and(|s| s.contains(") T ")))?;
    area.submit(&mut victim, DEPTH, 512, 2);
    victim.send_queued()?;

    survivor.change(SURVIVOR, if round % 4 < 2 { Action::Preempt(VICTIM) } else { Action::PreemptAndAbort(VICTIM) })?;
    let mut expected = area.read(&mut survivor)?;
    let unwritten = expected.chunks(area.extent).filter(|extent| extent.contains(&0)).count();
    expected[..area.size() / 2].fill(3);
    ensure!(survivor.write(0, &expected[..area.size() / 2])? == Outcome::Good, "the survivor cannot write");

    paths.gateway(0)?.signal(Signal::SIGCONT)?;
    while let Ok(reply) = victim.next_reply() {
        ensure!(reply.tag < DEPTH || reply.outcome != Outcome::Good, "the thawed gateway has acknowledged a write");
    }
    area.verify(&expected, &mut paths.connect("victim", 0)?, &mut survivor)?;
    Ok(if unwritten > 0 { "with queued writes" } else { "with unread writes only" })
}

/// PREEMPT AND ABORT meets the victim's writes in the other gateway. In odd rounds they wait for a stopped chunk server.
pub fn preempt_and_abort(paths: &mut Paths<'_>, round: u64, rng: &Rng) -> Result<&'static str> {
    let (mut victim, mut survivor) = prepare(paths)?;
    let area = Area::new(&mut victim, round)?;
    let is_stalled = area.extent == LARGE_WRITE;
    if is_stalled {
        signal_chunk_server(paths, Signal::SIGSTOP)?;
    }
    let (expected, acknowledged) = std::thread::scope(|scope| {
        // Each extent gets the values 1, 2, … until its write fails.
        let writer = scope.spawn(|| -> Result<Vec<u8>> {
            let (mut acknowledged, mut in_flight) = (vec![0; DEPTH.into()], DEPTH);
            area.submit(&mut victim, 0, area.extent, 1);
            while in_flight > 0 {
                let reply = victim.next_reply()?;
                let last = &mut acknowledged[usize::from(reply.tag)];
                if reply.outcome == Outcome::Good {
                    *last = *last % 250 + 1;
                    let (offset, data) =
                        (u64::from(reply.tag) * area.extent as u64, vec![*last % 250 + 1; area.extent]);
                    victim.submit(reply.tag, Request::Write { offset, data: &data, fua: false });
                } else {
                    in_flight -= 1;
                }
            }
            Ok(acknowledged)
        });
        sleep(SILENCE + Duration::from_micros(rng.below(20_000)));
        let (cdb, list) = Action::PreemptAndAbort(VICTIM).encode(SURVIVOR);
        survivor.submit_command(0, &cdb, &list, 0);
        let early = if is_stalled { survivor.poll(SILENCE)?.pop() } else { None };
        signal_chunk_server(paths, Signal::SIGCONT)?;
        let outcome = early.map_or_else(|| survivor.next_reply(), Ok)?.outcome;
        let expected = area.read(&mut survivor);
        if outcome != Outcome::Good {
            // The writer would never end.
            paths.gateway(0)?.kill9()?;
        }
        ensure!(outcome == Outcome::Good, "PREEMPT AND ABORT has ended with {outcome:x?}");
        Ok((expected?, writer.join().expect("the writer does not panic")?))
    })?;
    for (extent, last) in expected.chunks(area.extent).zip(acknowledged) {
        ensure!(extent.iter().all(|byte| *byte == last), "an extent does not hold its last acknowledged write");
    }
    area.verify(&expected, &mut victim, &mut survivor)?;
    Ok(if is_stalled { "with stalled storage" } else { "with running storage" })
}

/// Kills a gateway at a random point of a PREEMPT: the one that runs it, or in every fourth round the other one.
pub fn kill_during_change(paths: &mut Paths<'_>, round: u64, rng: &Rng) -> Result<&'static str> {
    let (mut victim, mut survivor) = prepare(paths)?;
    let started = Instant::now();
    survivor.change(0, Action::Register(SURVIVOR))?;
    let (usual, old) = (started.elapsed(), survivor.status()?);
    let new = Status { generation: old.generation + 1, keys: vec![SURVIVOR], holder: Some(SURVIVOR) };

    let (killed, (cdb, list)) = (usize::from(round % 4 != 3), Action::Preempt(VICTIM).encode(SURVIVOR));
    survivor.submit_command(0, &cdb, &list, 0);
    survivor.send_queued()?;
    sleep(usual * rng.below(120) as u32 / 100);
    paths.gateway(killed)?.kill9()?;
    let is_acknowledged = survivor.next_reply().is_ok_and(|reply| reply.outcome == Outcome::Good);
    ensure!(is_acknowledged || killed == 1, "the PREEMPT has failed because another gateway was killed");

    paths.start_gateway(killed)?;
    let found = if killed == 1 { &mut victim } else { &mut survivor }.status()?;
    ensure!(found == new || (found == old && !is_acknowledged), "{found:?} is neither {old:?} nor {new:?}");
    ensure!(paths.connect("observer", killed)?.status()? == found, "the gateways report different states");
    Ok(match (found == new, is_acknowledged) {
        (true, true) => "new and acknowledged",
        (true, false) => "new",
        (false, _) => "old",
    })
}
