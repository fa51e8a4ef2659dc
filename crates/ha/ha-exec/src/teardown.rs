//! Stops everything in the ledger, as fast as the end of the lease demands.

use crate::Site;
use crate::agents::Agents;
use crate::ledger::{Entry, Ledger};
use agentd::children::running_descendants;
use anyhow::{Context, Result};
use ha::autonomy::StopOrder;
use ha::builtin::Builtin;
use ha::work::{Call, CallResult, Resource};
use ha_policy::model::value::parse_bool;
use ha_policy::model::{ReturnCode, Task};
use host::clock;
use rustix::process::{Signal, kill_process};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use types::Nanos;

/// SIGKILL is sent this long before the lease expires.
pub(crate) const KILL_MARGIN: Nanos = Nanos::from_millis(150);
/// The processes get this long to stop if there is no lease to go by.
pub const DEFAULT_GRACE: Nanos = Nanos::from_millis(650);
/// A process that waits for a device stays until that answers, but runs no further instruction of its own.
const KILL_PASSES: usize = 20;
/// The longest time between two calls of `tick`.
const TICK: Nanos = Nanos::from_millis(100);

const ORDER_FILE: &str = "stop-order.json";

/// A teardown has the worst result of its resources.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stopped {
    All,
    /// A stop has failed, but its resource was never seen running.
    Presumably,
    /// A resource that has run could not be stopped. It stays in the ledger.
    NotAll,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Each stop waits for the one before it in its service, and for the services that depend on that.
    InOrder,
    /// A stop that began now would be killed as well.
    Killing,
    /// The lease is about to expire, and no first attempt waits.
    Hurried,
}

struct Progress {
    phase: Phase,
    results: BTreeMap<String, Stopped>,
}

struct Teardown {
    agents: Agents,
    ledger: Ledger,
    progress: Mutex<Progress>,
    changed: Condvar,
}

/// Stores the order between services for a later teardown.
pub(crate) fn store_order(site: &Site, order: &StopOrder) -> std::io::Result<()> {
    let temporary = site.dir.join(ORDER_FILE).with_extension("new");
    std::fs::write(&temporary, serde_json::to_vec(order)?)?;
    std::fs::rename(temporary, site.dir.join(ORDER_FILE))
}

/// Removes the addresses, and runs the other demotes and stops in the reverse order of the starts. All descendants of this
/// process are killed before `expires`, and the stops that this interrupts are repeated.
///
/// `tick` is called meanwhile, but after `expires` only while all that may still be running was killed for certain.
pub fn run(site: &Site, expires: Nanos, mut tick: impl FnMut()) -> Result<Stopped> {
    let read = || Ledger::open(site).and_then(|ledger| Ok((ledger.entries()?, ledger)));
    let (mut entries, ledger) = read().with_context(|| format!("failed to read `{}`", site.dir.display()))?;
    if entries.is_empty() {
        return Ok(Stopped::All);
    }
    // Resources that were found running are recorded in the order in which their probes ended.
    let order = std::fs::read(site.dir.join(ORDER_FILE)).ok().and_then(|json| serde_json::from_slice(&json).ok());
    let order: StopOrder = order.unwrap_or_default();
    let dependents = |resource: &Resource| order.get(&resource.service).into_iter().flatten();
    // A stop waits only for earlier entries, so a cycle cannot block it.
    entries.sort_by_key(|entry| (dependents(&entry.resource).count(), Reverse(entry.resource.position)));
    let names: Vec<&str> = entries.iter().map(|entry| entry.resource.name.as_str()).collect();
    tracing::warn!("stopping {} without the cluster", names.join(", "));
    let progress = Mutex::new(Progress { phase: Phase::InOrder, results: BTreeMap::new() });
    let teardown = &Teardown { agents: Agents::for_teardown(site.clone()), ledger, progress, changed: Condvar::new() };
    let mut postponed = Vec::new();
    std::thread::scope(|scope| {
        let mut latest: BTreeMap<&str, &str> = BTreeMap::new();
        for entry @ Entry { resource, .. } in &entries {
            let is_ordered = Builtin::of(&resource.agent) != Some(Builtin::Address);
            let services = dependents(resource).chain([&resource.service]).filter(|_| is_ordered);
            let before: Vec<&str> = services.filter_map(|service| latest.get(service.as_str()).copied()).collect();
            let thread = std::thread::Builder::new().name("stop".into());
            if thread.spawn_scoped(scope, move || teardown.stop(entry, &before)).is_err() {
                postponed.push(entry);
                continue;
            }
            latest.extend(is_ordered.then_some((resource.service.as_str(), resource.name.as_str())));
        }
        // If the host has run out of processes, killing the services at once makes room for their stops.
        let expires = if postponed.is_empty() { expires } else { Nanos::ZERO };
        teardown.supervise(&entries, entries.len() - postponed.len(), expires, &mut tick);
    });
    kill_descendants();
    teardown.update(|progress| progress.phase = Phase::Hurried);
    for entry in postponed {
        teardown.stop(entry, &[]);
        kill_descendants();
    }
    Ok(teardown.lock().results.values().copied().max().unwrap_or(Stopped::All))
}

/// Whether killing the descendants of this process ends all activity of the resource.
fn ends_with_descendants(resource: &Resource) -> bool {
    match Builtin::of(&resource.agent) {
        Some(Builtin::Address | Builtin::Process | Builtin::IscsiPortal | Builtin::Share) => true,
        Some(Builtin::Filesystem) => resource.parameter("volume").is_some(),
        Some(Builtin::VirtualMachine) | None => false,
    }
}

impl Teardown {
    fn lock(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.lock());
        self.changed.notify_all();
    }

    fn wait_until(&self, is_ready: impl Fn(&Progress) -> bool) -> Phase {
        let is_waiting = |progress: &mut Progress| progress.phase == Phase::Killing || !is_ready(progress);
        self.changed.wait_while(self.lock(), is_waiting).unwrap_or_else(PoisonError::into_inner).phase
    }

    /// Returns when the stops that have `begun` have their results.
    fn supervise(&self, entries: &[Entry], begun: usize, expires: Nanos, tick: &mut impl FnMut()) {
        loop {
            let (progress, now) = (self.lock(), clock::now());
            if progress.results.len() == begun {
                return;
            }
            let is_harmless = |entry: &Entry| {
                let is_stopped = progress.results.get(&entry.resource.name).is_some_and(|r| *r != Stopped::NotAll);
                is_stopped || !entry.has_run || ends_with_descendants(&entry.resource)
            };
            if now < expires || entries.iter().all(is_harmless) {
                tick();
            }
            let left = if progress.phase == Phase::InOrder { expires.since(now + KILL_MARGIN) } else { TICK };
            if left == Nanos::ZERO {
                drop(progress);
                self.update(|progress| progress.phase = Phase::Killing);
                kill_descendants();
                self.update(|progress| progress.phase = Phase::Hurried);
            } else {
                drop(self.changed.wait_timeout(progress, Duration::from_nanos(left.min(TICK).0)));
            }
        }
    }

    /// What a resource depends on is stopped even if the resource itself cannot be.
    fn stop(&self, entry: &Entry, before: &[&str]) {
        // An address that was never assigned may be one that the host has itself.
        let is_held = entry.has_run || Builtin::of(&entry.resource.agent) != Some(Builtin::Address);
        let call = Call { is_held, ..Call::stop(entry.resource.clone()) };
        let is_next = |progress: &Progress| before.iter().all(|name| progress.results.contains_key(*name));
        let is_promoted = self.is_promoted(&entry.resource);
        let attempt = |phase| {
            if phase == Phase::Hurried {
                self.agents.kill(&call);
            }
            self.agents.call(&call)
        };
        let mut phase = self.wait_until(|progress| is_next(progress) || progress.phase == Phase::Hurried);
        if is_promoted {
            // The stop follows even if this fails.
            self.agents.call(&Call::once(Task::Demote, entry.resource.clone()));
            phase = self.wait_until(|_| true);
        }
        let (mut result, mut is_repeated) = (attempt(phase), false);
        while !result.is(ReturnCode::OK) {
            let earlier = std::mem::replace(&mut phase, self.wait_until(is_next));
            // An attempt that the killing may have hit does not count.
            if phase == earlier && std::mem::replace(&mut is_repeated, true) {
                break;
            }
            result = attempt(phase);
        }
        let stopped = self.record(entry, &result);
        self.update(|progress| _ = progress.results.insert(entry.resource.name.clone(), stopped));
    }

    /// An instance whose monitor fails may be promoted.
    fn is_promoted(&self, resource: &Resource) -> bool {
        resource.meta.get("promotable").and_then(|value| parse_bool(value)) == Some(true) && {
            let result = self.agents.call(&Call::once(Task::Monitor, resource.clone()));
            ![ReturnCode::OK, ReturnCode::DEGRADED, ReturnCode::NOT_RUNNING].iter().any(|code| result.is(*code))
        }
    }

    fn record(&self, Entry { resource, has_run, .. }: &Entry, result: &CallResult) -> Stopped {
        let name = &resource.name;
        if !result.is(ReturnCode::OK) && *has_run {
            tracing::warn!(
                "failed to stop {name}: {}; this node runs no resources until that succeeds, or until you stop it \
                 yourself and remove `{}`",
                result.describe(),
                self.ledger.path(name).display()
            );
            return Stopped::NotAll;
        }
        match self.ledger.release(name).inspect_err(|e| tracing::warn!("failed to record the stop of {name}: {e}")) {
            Ok(()) if result.is(ReturnCode::OK) => Stopped::All,
            Ok(()) => Stopped::Presumably,
            Err(_) => Stopped::NotAll,
        }
    }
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
