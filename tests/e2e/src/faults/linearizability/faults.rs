//! Injects and heals faults one at a time. Each cycle uses every fault kind once, in an order determined by the seed.

use super::fixture::{CLIENTS, Ground, SERVERS};
use super::history::Fault;
use super::record::{NEVER, now};
use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use std::ops::RangeInclusive;
use testkit::arguments::Arguments;
use testkit::rng::Chance;

/// Outage durations in seconds. The session timeout is 30 s on the client and 33.6 s on the leader.
const SHORT: RangeInclusive<u64> = 1..=8;
const LONGER_THAN_A_SESSION: RangeInclusive<u64> = 36..=42;
/// Pause between faults, in seconds.
const PAUSE: RangeInclusive<u64> = 2..=6;

/// The target of a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Whom {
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
enum Harm {
    Killed,
    Frozen,
    CutOff,
}
type Kind = (Whom, Harm, &'static str);

const KINDS: [Kind; 11] = [
    (Whom::Client, Harm::Killed, "client-host-kill"),
    (Whom::Client, Harm::Frozen, "client-host-freeze"),
    (Whom::Client, Harm::CutOff, "client-host-partition"),
    (Whom::Servers, Harm::Killed, "server-host-kill"),
    (Whom::Servers, Harm::Frozen, "server-host-freeze"),
    (Whom::Servers, Harm::CutOff, "server-host-partition"),
    (Whom::LeaderHost, Harm::CutOff, "leader-host-partition"),
    (Whom::ChunkServer, Harm::Killed, "chunk-server-kill"),
    (Whom::ChunkServer, Harm::Frozen, "chunk-server-freeze"),
    (Whom::Leader, Harm::Killed, "leader-kill"),
    (Whom::Leader, Harm::Frozen, "leader-freeze"),
];

/// The selected fault kinds, and those that remain in the current cycle.
pub struct Deck {
    kinds: Vec<Kind>,
    left: Vec<Kind>,
}

impl Deck {
    /// Selects the kinds named by `--only`, or all of them.
    pub fn of(a: &Arguments) -> Result<Deck> {
        a.parts(&KINDS.map(|k| k.2))?;
        Ok(Deck { kinds: KINDS.into_iter().filter(|k| a.wants(k.2)).collect(), left: Vec::new() })
    }
    fn next(&mut self, rng: &Chance) -> Kind {
        if self.left.is_empty() {
            self.left = self.kinds.clone();
        }
        self.left.swap_remove(rng.below(self.left.len() as u64) as usize)
    }
    /// Injects the next fault, waits for full recovery, then pauses. Returns a progress line.
    pub fn play(&mut self, fx: &mut Ground) -> Result<String> {
        let (target, failure, what) = self.next(&fx.chance);
        let one_of = |all: RangeInclusive<usize>| *all.start() + fx.chance.below(all.count() as u64) as usize;
        let (host, process) = match target {
            Whom::Client => (one_of(CLIENTS), None),
            Whom::Servers => (one_of(SERVERS), None),
            Whom::ChunkServer => (one_of(SERVERS), Some("cs")),
            Whom::LeaderHost => (fx.leader()?, None),
            Whom::Leader => (fx.leader()?, Some("mds")),
        };
        // A frozen client host always stays frozen long enough to lose its session.
        let long =
            failure != Harm::Killed && (fx.chance.one_in(2) || (target, failure) == (Whom::Client, Harm::Frozen));
        let outage = if long { LONGER_THAN_A_SESSION } else { SHORT };
        let started = now();
        let done = match process {
            Some(kind) => process_away(fx, host, kind, failure, outage),
            None => host_away(fx, host, target, failure, outage),
        };
        let recovered = done.and_then(|restored| fx.recover().map(|elapsed| (restored, elapsed)));
        let over = if recovered.is_ok() { now() } else { NEVER };
        let mounting = (target == Whom::Client).then_some(host);
        fx.happened(Fault { what: what.into(), host: mounting, begun: started, over });
        let (restored, elapsed) = recovered.with_context(|| format!("host{host}: {what}"))?;
        fx.rest(PAUSE)?;
        let outage = (restored - started) as f64 / 1e9;
        Ok(format!("host{host}: {what} for {outage:.1} s, recovered {:.1} s later", elapsed.as_secs_f64()))
    }
}

/// Takes a whole host down for a random duration. Returns the time at which it came back.
fn host_away(fx: &mut Ground, host: usize, target: Whom, failure: Harm, outage: RangeInclusive<u64>) -> Result<u64> {
    match failure {
        Harm::Killed => {
            fx.hosts.kill(host)?;
            fx.has_died(host);
            fx.pass(outage);
            fx.hosts.start(host)?;
            if target == Whom::Client { fx.is_back(host)? } else { fx.cluster.start_all(&mut fx.hosts, host)? }
        }
        Harm::Frozen => {
            let from = now();
            fx.hosts.freeze(host)?;
            fx.pass(outage);
            fx.hosts.thaw(host)?;
            fx.was_frozen(host, from, now());
        }
        Harm::CutOff => {
            fx.hosts.cut_off(host)?;
            fx.pass(outage);
            fx.hosts.rejoin(host)?;
        }
    }
    Ok(now())
}

/// Takes a server process down for a random duration. Returns the time at which it came back.
fn process_away(fx: &mut Ground, host: usize, kind: &str, failure: Harm, outage: RangeInclusive<u64>) -> Result<u64> {
    let none = || format!("host{host} has no {kind}");
    let process = fx.hosts.host(host).process(kind).with_context(none)?;
    if failure == Harm::Killed {
        process.kill9()?;
        fx.pass(outage);
        fx.cluster.start(&mut fx.hosts, host, kind)?;
    } else {
        process.signal(Signal::SIGSTOP)?;
        fx.pass(outage);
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
        let (rng, mut schedule) = (Chance::seeded(3), Deck::of(&a).unwrap());
        let mut names: Vec<&str> = (0..2 * KINDS.len()).map(|_| schedule.next(&rng).2).collect();
        names[..KINDS.len()].sort_unstable();
        names[KINDS.len()..].sort_unstable();
        assert_eq!(names[..KINDS.len()], names[KINDS.len()..]);
        assert!(names[..KINDS.len()].windows(2).all(|w| w[0] != w[1]));
        let a = Arguments::parse("linearizability", &["--only", "leader-kill"].map(Into::into)).unwrap();
        assert!((0..3).all(|_| Deck::of(&a).unwrap().next(&rng).2 == "leader-kill"));
        let a = Arguments::parse("linearizability", &["--only", "tired"].map(Into::into)).unwrap();
        assert!(Deck::of(&a).is_err());
    }
}
