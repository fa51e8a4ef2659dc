//! Tests rate limiting by trying a thousand wrong passwords from one address.

use super::fixture::{Fixture, PASSWORD, TIMEOUT};
use super::mitm;
use anyhow::{Result, bail, ensure};
use net::BlockingConnection;
use std::net::SocketAddr;
use std::time::Instant;
use testkit::arguments::Arguments;
use testkit::figure::{self, Target};
use testkit::hosts::address;
use trust::password::Prover;
use types::{Incarnation, NodeId};
use wire::hello::Security;
use wire::trust::RejectReason;
use wire::{Msg, TrustMsg};

const GUESSES: usize = 1000;
/// Number of attempts per connection.
const GUESSES_PER_CONNECTION: usize = 15;
/// The host that guesses, and a host that knows the password.
const GUESSING_HOST: usize = 3;
const LEGITIMATE_HOST: usize = 2;

pub(super) fn run(fx: &mut Fixture, _: &Arguments) -> Result<String> {
    fx.init_cluster(&[])?;
    let alone = Instant::now();
    fx.run_ok_with_input(LEGITIMATE_HOST, &["auth-node", "-P"], PASSWORD)?;
    let alone = alone.elapsed().as_secs_f64();

    let (server, started) = (SocketAddr::from((address(1), 2511)), Instant::now());
    let space = fx.hosts.host(GUESSING_HOST).namespaces()?;
    let taken = space.run_in_network(|| {
        let (mut done, mut taken) = (0, 0);
        while done < GUESSES {
            let n = GUESSES_PER_CONNECTION.min(GUESSES - done);
            taken += guess(server, done, n)?;
            done += n;
        }
        Ok(taken)
    })?;
    let elapsed = started.elapsed().as_secs();
    // The server allows five attempts at once, then backs off for 1, 2, 4, ... seconds.
    let free = 6 + (elapsed + 1).ilog2() as usize + elapsed as usize / 60 + 1;
    ensure!(
        taken <= free,
        "the server processed {taken} of {GUESSES} guesses within {elapsed} s, which exceeds the rate limit"
    );

    // The guessing host must wait even with the correct password. Other hosts must not.
    fx.expect_rejection_with_input(GUESSING_HOST, &["auth-node", "-P"], PASSWORD, &["too many wrong passwords"])?;
    let beside = Instant::now();
    fx.run_ok_with_input(LEGITIMATE_HOST, &["auth-node", "-P"], PASSWORD)?;
    let beside = beside.elapsed().as_secs_f64();
    figure::report("login of another host during the guesses", beside, "s", Target::Below(3.0 * alone + 2.0));
    let output = ["192.168.0.3: refused: wrong password", "192.168.0.3: refused: too many wrong passwords"];
    let times = fx.wait_for_event_texts(1, &output)?;
    ensure!(times == [1, 1], "expected each event once, got counts {times:?}");
    Ok(format!(
        "{GUESSES} wrong passwords from one address within {elapsed} s: {taken} were processed; another host \
         authenticated in {beside:.1} s, compared with {alone:.1} s before; one event for the wrong \
         passwords and one for the rate limit"
    ))
}

/// Tries `n` passwords over one connection and returns how many the server processed.
fn guess(server: SocketAddr, first: usize, n: usize) -> Result<usize> {
    let mut line = BlockingConnection::open(server, TIMEOUT, None)?;
    line.send(&mitm::hello_as(NodeId::Client(Incarnation(5)), Security::None))?;
    let Msg::Hello(_) = line.receive()? else { bail!("expected a Hello message") };
    let mut taken = 0;
    for i in first..first + n {
        // A challenge counts as one guess, because it suffices to test one password, even offline.
        let (_, ask) = Prover::begin(format!("guess {i}").as_bytes())?;
        line.send(&Msg::Trust(TrustMsg::Login(ask)))?;
        match line.receive()? {
            Msg::Trust(TrustMsg::Challenge(_)) => taken += 1,
            Msg::Trust(TrustMsg::Refused(RejectReason::RateLimited(_))) => {}
            other => bail!("unexpected reply to a guess: {other:?}"),
        }
    }
    Ok(taken)
}
