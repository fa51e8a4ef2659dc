//! Guessing: a thousand wrong passwords from one address.

use super::fixture::{Ground, PASSWORD, PATIENCE};
use super::mitm;
use anyhow::{Result, bail, ensure};
use net::Line;
use std::net::SocketAddr;
use std::time::Instant;
use testkit::arguments::Arguments;
use testkit::hosts::address;
use trust::password::Prover;
use types::{Incarnation, NodeId};
use wire::hello::Security;
use wire::trust::Why;
use wire::{Msg, TrustMsg};

const GUESSES: usize = 1000;
/// Questions over one connection.
const EACH: usize = 15;
/// The host that guesses, and one that knows.
const GUESSES_AT: usize = 3;
const KNOWS: usize = 2;

pub(super) fn play(g: &mut Ground, _: &Arguments) -> Result<String> {
    g.found(&[])?;
    let alone = Instant::now();
    g.fed(KNOWS, &["auth-node", "-P"], PASSWORD)?;
    let alone = alone.elapsed().as_secs_f64();

    let (server, begun) = (SocketAddr::from((address(1), 2511)), Instant::now());
    let space = g.hosts.host(GUESSES_AT).space()?;
    let taken = space.within(|| {
        let (mut done, mut taken) = (0, 0);
        while done < GUESSES {
            let n = EACH.min(GUESSES - done);
            taken += guess(server, done, n)?;
            done += n;
        }
        Ok(taken)
    })?;
    let took = begun.elapsed().as_secs();
    // Five at once, then after 1, 2, 4 … s.
    let free = 6 + (took + 1).ilog2() as usize + took as usize / 60 + 1;
    ensure!(taken <= free, "{taken} of {GUESSES} guesses were taken within {took} s");

    // Whoever guesses has to wait, also with the right one; nobody else has.
    g.refuses_fed(GUESSES_AT, &["auth-node", "-P"], PASSWORD, &["too many wrong passwords"])?;
    let beside = Instant::now();
    g.fed(KNOWS, &["auth-node", "-P"], PASSWORD)?;
    let beside = beside.elapsed().as_secs_f64();
    ensure!(beside < 3.0 * alone + 2.0, "another host waited {beside:.1} s, {alone:.1} s without guesses");
    let said = ["192.168.0.3: refused: wrong password", "192.168.0.3: refused: too many wrong passwords"];
    let times = g.logged(1, &said)?;
    ensure!(times == [1, 1], "the event log names it {times:?} times");
    Ok(format!(
        "{GUESSES} wrong passwords from one address within {took} s: {taken} were judged; another host got in after {beside:.1} s, \
         {alone:.1} s before; one event for the guesses, one for their number"
    ))
}

/// Tries `n` passwords over one connection; how many were judged.
fn guess(server: SocketAddr, first: usize, n: usize) -> Result<usize> {
    let mut line = Line::open(server, PATIENCE, None)?;
    line.send(&mitm::as_node(NodeId::Client(Incarnation(5)), Security::None))?;
    let Msg::Hello(_) = line.receive()? else { bail!("no Hello") };
    let mut taken = 0;
    for i in first..first + n {
        // What comes back is enough to try one password, here or at home.
        let (_, ask) = Prover::begin(format!("guess {i}").as_bytes())?;
        line.send(&Msg::Trust(TrustMsg::Ask(ask)))?;
        match line.receive()? {
            Msg::Trust(TrustMsg::Challenge(_)) => taken += 1,
            Msg::Trust(TrustMsg::Refused(Why::Wait(_))) => {}
            other => bail!("a guess is answered by {other:?}"),
        }
    }
    Ok(taken)
}
