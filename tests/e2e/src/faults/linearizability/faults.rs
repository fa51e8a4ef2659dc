//! Injects and heals faults one at a time. Each cycle uses every fault kind once, in an order determined by the seed.

use super::fixture::{CLIENTS, Fixture, SERVERS};
use super::history::Fault;
use super::record::{NEVER, now};
use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use std::ops::RangeInclusive;
use testkit::arguments::Arguments;
use testkit::rng::Rng;

/// Outage durations in seconds. The session timeout is 30 s on the client and 33.6 s on the leader.
const SHORT: RangeInclusive<u64> = 1..=8;
const LONGER_THAN_A_SESSION: RangeInclusive<u64> = 36..=42;
/// Pause between faults, in seconds.
const PAUSE: RangeInclusive<u64> = 2..=6;

/// The target of a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Target {
    /// A host with a mount.
    Client,
    /// A host with a metadata server and a chunk server.
    Servers,
    /// The host whose metadata server leads.
    LeaderHost,
    /// A chunk server's process.
    ChunkServer,
    /// The metadata leader's process.
    Leader,
}
/// What happens to the target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Failure {
    Killed,
    Frozen,
    Partitioned,
}
type Kind = (Target, Failure, &'static str);

const KINDS: [Kind; 11] = [
    (Target::Client, Failure::Killed, "client-host-kill"),
    (Target::Client, Failure::Frozen, "client-host-freeze"),
    (Target::Client, Failure::Partitioned, "client-host-partition"),
    (Target::Servers, Failure::Killed, "server-host-kill"),
    (Target::Servers, Failure::Frozen, "server-host-freeze"),
    (Target::Servers, Failure::Partitioned, "server-host-partition"),
    (Target::LeaderHost, Failure::Partitioned, "leader-host-partition"),
    (Target::ChunkServer, Failure::Killed, "chunk-server-kill"),
    (Target::ChunkServer, Failure::Frozen, "chunk-server-freeze"),
    (Target::Leader, Failure::Killed, "leader-kill"),
    (Target::Leader, Failure::Frozen, "leader-freeze"),
];

/// The selected fault kinds, and those that remain in the current cycle.
pub struct FaultSchedule {
    kinds: Vec<Kind>,
    left: Vec<Kind>,
}

impl FaultSchedule {
    /// Selects the kinds named by `--only`, or all of them.
    pub fn new(a: &Arguments) -> Result<FaultSchedule> {
        a.validate_parts(&KINDS.map(|k| k.2))?;
        Ok(FaultSchedule { kinds: KINDS.into_iter().filter(|k| a.is_selected(k.2)).collect(), left: Vec::new() })
    }
    fn next(&mut self, rng: &Rng) -> Kind {
        if self.left.is_empty() {
            self.left = self.kinds.clone();
        }
        self.left.swap_remove(rng.below(self.left.len() as u64) as usize)
    }
    /// Injects the next fault, waits for full recovery, then pauses. Returns a progress line.
    pub fn inject_next(&mut self, fx: &mut Fixture) -> Result<String> {
        let (target, failure, what) = self.next(&fx.rng);
        let one_of = |all: RangeInclusive<usize>| *all.start() + fx.rng.below(all.count() as u64) as usize;
        let (host, process) = match target {
            Target::Client => (one_of(CLIENTS), None),
            Target::Servers => (one_of(SERVERS), None),
            Target::ChunkServer => (one_of(SERVERS), Some("cs")),
            Target::LeaderHost => (fx.leader()?, None),
            Target::Leader => (fx.leader()?, Some("mds")),
        };
        // A frozen client host always stays frozen long enough to lose its session.
        let long =
            failure != Failure::Killed && (fx.rng.one_in(2) || (target, failure) == (Target::Client, Failure::Frozen));
        let outage = if long { LONGER_THAN_A_SESSION } else { SHORT };
        let started = now();
        let done = match process {
            Some(kind) => fail_process(fx, host, kind, failure, outage),
            None => fail_host(fx, host, target, failure, outage),
        };
        let recovered = done.and_then(|restored| fx.recover().map(|elapsed| (restored, elapsed)));
        let over = if recovered.is_ok() { now() } else { NEVER };
        let mounting = (target == Target::Client).then_some(host);
        fx.record_fault(Fault { what: what.into(), host: mounting, started, recovered: over });
        let (restored, elapsed) = recovered.with_context(|| format!("host{host}: {what}"))?;
        fx.run_workers_for(PAUSE)?;
        let outage = (restored - started) as f64 / 1e9;
        Ok(format!("host{host}: {what} for {outage:.1} s, recovered {:.1} s later", elapsed.as_secs_f64()))
    }
}

/// Takes a whole host down for a random duration. Returns the time at which it came back.
fn fail_host(
    fx: &mut Fixture,
    host: usize,
    target: Target,
    failure: Failure,
    outage: RangeInclusive<u64>,
) -> Result<u64> {
    match failure {
        Failure::Killed => {
            fx.hosts.kill(host)?;
            fx.record_host_death(host);
            fx.sleep_random(outage);
            fx.hosts.start(host)?;
            if target == Target::Client {
                fx.restart_client(host)?
            } else {
                fx.cluster.start_all(&mut fx.hosts, host)?
            }
        }
        Failure::Frozen => {
            let from = now();
            fx.hosts.freeze(host)?;
            fx.sleep_random(outage);
            fx.hosts.thaw(host)?;
            fx.record_freeze(host, from, now());
        }
        Failure::Partitioned => {
            fx.hosts.isolate(host)?;
            fx.sleep_random(outage);
            fx.hosts.reconnect(host)?;
        }
    }
    Ok(now())
}

/// Takes a server process down for a random duration. Returns the time at which it came back.
fn fail_process(
    fx: &mut Fixture,
    host: usize,
    kind: &str,
    failure: Failure,
    outage: RangeInclusive<u64>,
) -> Result<u64> {
    let none = || format!("host{host} has no {kind}");
    let process = fx.hosts.host(host).process(kind).with_context(none)?;
    if failure == Failure::Killed {
        process.kill9()?;
        fx.sleep_random(outage);
        fx.cluster.start(&mut fx.hosts, host, kind)?;
    } else {
        process.signal(Signal::SIGSTOP)?;
        fx.sleep_random(outage);
        fx.hosts.host(host).process(kind).with_context(none)?.signal(Signal::SIGCONT)?;
    }
    Ok(now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_used_before_any_repeats() {
        let a = Arguments::parse("linearizability", &[]).unwrap();
        let (rng, mut schedule) = (Rng::seeded(3), FaultSchedule::new(&a).unwrap());
        let mut names: Vec<&str> = (0..2 * KINDS.len()).map(|_| schedule.next(&rng).2).collect();
        names[..KINDS.len()].sort_unstable();
        names[KINDS.len()..].sort_unstable();
        assert_eq!(names[..KINDS.len()], names[KINDS.len()..]);
        assert!(names[..KINDS.len()].windows(2).all(|w| w[0] != w[1]));
        let a = Arguments::parse("linearizability", &["--only", "leader-kill"].map(Into::into)).unwrap();
        assert!((0..3).all(|_| FaultSchedule::new(&a).unwrap().next(&rng).2 == "leader-kill"));
        let a = Arguments::parse("linearizability", &["--only", "tired"].map(Into::into)).unwrap();
        assert!(FaultSchedule::new(&a).is_err());
    }
}
