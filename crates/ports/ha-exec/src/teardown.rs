//! Stops everything in the ledger, as fast as the end of the lease demands.

use crate::Site;
use crate::agents::Agents;
use crate::ledger::{Entry, Ledger};
use agentd::children::running_descendants;
use anyhow::{Context, Result};
use ha::builtin::Builtin;
use ha::work::Call;
use ha_policy::model::ReturnCode;
use host::clock;
use rustix::process::{Signal, kill_process};
use std::collections::BTreeMap;
use std::time::Duration;
use types::Nanos;

/// SIGKILL is sent this long before the lease expires.
const KILL_MARGIN: Nanos = Nanos::from_millis(150);
/// The processes get this long to stop if there is no lease to go by.
pub const DEFAULT_GRACE: Nanos = Nanos::from_millis(650);
/// A process that waits for a device stays until that answers, but runs no further instruction of its own.
const KILL_PASSES: usize = 20;
const PAUSE: Duration = Duration::from_millis(5);

/// Removes the addresses, and runs each service's stops in the reverse order of its starts. All descendants of this
/// process are killed before `expires`, and the stops that this interrupts are repeated. `tick` is called meanwhile.
///
/// Returns false if a resource that has run could not be stopped. It then stays in the ledger.
pub fn run(site: &Site, expires: Nanos, mut tick: impl FnMut()) -> Result<bool> {
    let read = || Ledger::open(site).and_then(|ledger| Ok((ledger.entries()?, ledger)));
    let (entries, ledger) = read().with_context(|| format!("failed to read `{}`", site.dir.display()))?;
    if entries.is_empty() {
        return Ok(true);
    }
    let names: Vec<&str> = entries.iter().map(|entry| entry.resource.name.as_str()).collect();
    tracing::warn!("stopping {} without the cluster", names.join(", "));
    let mut chains: BTreeMap<&str, Vec<&Entry>> = BTreeMap::new();
    for entry in &entries {
        let is_address = Builtin::of(&entry.resource.agent) == Some(Builtin::Address);
        chains.entry(if is_address { "" } else { &entry.resource.service }).or_default().push(entry);
    }
    let agents = Agents::for_teardown(site.clone());
    // What a resource depends on is stopped even if the resource itself cannot be.
    let stop_chain = |chain: &[&Entry]| chain.iter().filter(|entry| !stop(&agents, &ledger, entry)).count() == 0;
    let is_clean = std::thread::scope(|scope| {
        let threads: Vec<_> = chains.values().map(|chain| scope.spawn(|| stop_chain(chain))).collect();
        let mut has_killed = false;
        while !threads.iter().all(|thread| thread.is_finished()) {
            if clock::now() + KILL_MARGIN >= expires && !std::mem::replace(&mut has_killed, true) {
                kill_descendants();
            }
            tick();
            std::thread::sleep(PAUSE);
        }
        threads.into_iter().all(|thread| thread.join().unwrap_or(false))
    });
    kill_descendants();
    Ok(is_clean)
}

fn stop(agents: &Agents, ledger: &Ledger, Entry { resource, has_run, .. }: &Entry) -> bool {
    let (name, call) = (&resource.name, Call::stop(resource.clone()));
    let mut result = agents.call(&call);
    // The killing may take several passes, each of which can hit an attempt.
    for _ in 0..2 {
        if !result.is(ReturnCode::OK) {
            std::thread::sleep(2 * PAUSE * KILL_PASSES as u32);
            result = agents.call(&call);
        }
    }
    if !result.is(ReturnCode::OK) && *has_run {
        let (reason, path) = (result.describe(), ledger.path(name));
        tracing::warn!(
            "failed to stop {name}: {reason}; this node runs no resources until that succeeds, or until you stop it \
             yourself and remove `{}`",
            path.display()
        );
        return false;
    }
    ledger.release(name).inspect_err(|e| tracing::warn!("failed to record the stop of {name}: {e}")).is_ok()
}

fn kill_descendants() {
    let mut killed = Vec::new();
    for _ in 0..KILL_PASSES {
        let new: Vec<_> = running_descendants(&[]).into_iter().filter(|pid| !killed.contains(pid)).collect();
        if new.is_empty() {
            return;
        }
        new.iter().for_each(|pid| _ = kill_process(*pid, Signal::KILL));
        killed.extend(new);
    }
}
