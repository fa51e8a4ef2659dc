//! Lets chunks continue without the servers that have not returned from a power loss.

use anyhow::{Result, bail, ensure};
use session::leader::{Leader, POLL_INTERVAL};
use session::monitor::Connection;
use session::observer::Observer;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use types::CsId;
use types::plural;
use wire::admin::{Reply, Request};
use wire::power_loss::WaitingChunks;

/// The longest time without progress.
const TIMEOUT: Duration = Duration::from_secs(60);

fn ask(leader: &mut Leader, request: &Request) -> Result<Vec<WaitingChunks>> {
    match leader.request(request)? {
        Reply::Waiting(waiting) => Ok(waiting),
        _ => bail!("unexpected reply from the cluster: expected the waiting chunks"),
    }
}

pub fn waiting(leader: &mut Leader) -> Result<Vec<WaitingChunks>> {
    let is_known = leader.call(|_| true, |leader: &mut Connection| Ok(Some(leader.serves_waiting_chunks())))?;
    ensure!(is_known, "the metadata leader runs an older release; start the missing chunk servers, or upgrade it");
    ask(leader, &Request::WaitingChunks)
}

/// Returns the servers that these chunks wait for.
pub fn servers_of(waiting: &[WaitingChunks]) -> Vec<CsId> {
    BTreeSet::from_iter(waiting.iter().flat_map(|chunks| &chunks.servers).copied()).into_iter().collect()
}

/// Gives up the unflushed writes that only `servers` may hold, and returns when no chunk waits for them alone any longer.
pub fn continue_without(leader: &mut Leader, servers: &[CsId], observer: &dyn Observer) -> Result<()> {
    let (mut fewest, mut progressed_at) = (u64::MAX, Instant::now());
    loop {
        // A new leader needs the consent again.
        let waiting = ask(leader, &Request::ContinueWithout { servers: servers.to_vec() })?;
        let is_included = |chunks: &&WaitingChunks| chunks.servers.iter().all(|cs| servers.contains(cs));
        let left: u64 = waiting.iter().filter(is_included).map(|chunks| chunks.chunks).sum();
        if left == 0 {
            return Ok(());
        } else if left < fewest {
            observer.status(&format!("{} waiting", plural::phrase(left, "chunk is", "chunks are")));
            (fewest, progressed_at) = (left, Instant::now());
        }
        ensure!(
            progressed_at.elapsed() < TIMEOUT,
            "{} still waiting; see `pstorage status`",
            plural::phrase(left, "chunk is", "chunks are")
        );
        std::thread::sleep(POLL_INTERVAL);
    }
}
