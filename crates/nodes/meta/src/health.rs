//! Builds the leader's [`Health`] report: whether there is space for new data, and which tasks keep failing.

use crate::MetaServer;
use crate::failures::Streak;
use crate::monitor::seconds;
use meta_state::ROOT;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Layout, Nanos};
use wire::health::{Failing, Health, Shortage, Task};
use wire::jobs::Job;
use wire::names::MetaOutcome;

/// How long a layout is still checked after an allocation for it failed.
const REFUSAL_TTL: Nanos = Nanos::from_secs(60);

pub(crate) fn report(m: &MetaServer) -> Health {
    let (true, MetaOutcome::Statfs { total, free, .. }) = (m.is_leader(), m.statfs()) else { return Health::default() };
    Health {
        allocatable_free: free,
        allocatable_total: total,
        shortage: shortage(m),
        out_of_space: m
            .servers
            .keys()
            .copied()
            .filter(|cs| m.is_running(*cs) && m.disks.is_out_of_space(*cs))
            .collect(),
        failing: failing(m),
    }
}

/// Checks for a shortage of servers by running the same placement as an allocation, so that the two cannot disagree.
fn shortage(m: &MetaServer) -> Option<Shortage> {
    let root = m.state.inode(ROOT)?.layout;
    let check = |layout: Layout| {
        let found = m.placing().choose(layout.min.into(), m.rule(&layout), &[], 0).len() as u8;
        let default_layout = (layout.min, layout.tier) == (root.min, root.tier);
        (found < layout.min).then_some(Shortage { default_layout, tier: layout.tier, needed: layout.min, found })
    };
    // A cluster may keep all its files on other tiers than that of the root directory.
    let root_tier_exists = m.servers.values().any(|s| m.rule(&root).allows(s.tier()));
    let refused = m.monitor.seen.refused_layout.filter(|(at, _)| m.now.since(*at) < REFUSAL_TTL).map(|(_, l)| l);
    root_tier_exists.then_some(root).into_iter().chain(refused).find_map(check)
}

/// Drops the failures of tasks that have ended.
pub(crate) fn prune_failures(m: &mut MetaServer) {
    let Some(l) = &mut m.leader else { return };
    l.failures.retain_takeovers(m.now, l.takeovers.keys().chain(l.delayed_takeovers.keys()).copied());
    l.failures.retain_copies(m.now, |c| m.state.chunk(c).map(|r| (r.view.members, r.view.joiner.is_some())));
}

pub(crate) fn failing(m: &MetaServer) -> Vec<Failing> {
    let Some(l) = &m.leader else { return vec![] };
    let takeovers = l.failures.failing_takeovers(m.now).map(|case| (Task::Takeover, case));
    let copies = l.failures.failing_copies(m.now).map(|case| (Task::Job(job_of(m, case.0)), case));
    let mut cases: BTreeMap<Task, Vec<(ChunkId, Streak)>> = BTreeMap::new();
    takeovers.chain(copies).for_each(|(task, case)| cases.entry(task).or_default().push(case));
    let mut details: BTreeMap<Task, String> =
        cases.iter().filter_map(|(task, cases)| Some((*task, describe(m, *task, cases)?))).collect();
    // Jobs wait for servers that are down, and those servers have their own warnings.
    if m.servers.keys().all(|cs| m.is_running(*cs)) {
        for (job, idle) in l.jobs.stalled(m.now) {
            let detail = || format!("job {} has made no progress for {}", job.name(), seconds(idle));
            details.entry(Task::Job(job)).or_insert_with(detail);
        }
    }
    details.into_iter().map(|(task, detail)| Failing { task, detail }).collect()
}

/// Returns the job that is responsible for a chunk's new replica.
fn job_of(m: &MetaServer, chunk: ChunkId) -> Job {
    let Some(record) = m.state.chunk(chunk).filter(|r| !r.is_degraded()) else { return Job::Replicate };
    let members: Vec<CsId> = record.view.members.iter().map(|member| member.cs).collect();
    match members.iter().find(|cs| m.leaving.contains(cs)) {
        Some(cs) => m.job_for(*cs),
        None if m.placing().relocate(m.rule_of(chunk), &members, chunk.0).is_some() => Job::Relocate,
        None => Job::Balance,
    }
}

fn describe(m: &MetaServer, task: Task, cases: &[(ChunkId, Streak)]) -> Option<String> {
    let (chunk, streak) = cases.iter().min_by_key(|(_, streak)| streak.since)?;
    let record = m.state.chunk(*chunk)?;
    let servers: Vec<String> = record.replicas().map(|member| member.cs.to_string()).collect();
    let subject = match task {
        Task::Takeover => "the takeover of".into(),
        Task::Job(job) => format!("job {}: copying", job.name()),
    };
    let age = seconds(m.now.since(streak.since));
    let outcome = match (streak.failures, streak.cause) {
        (0, _) => format!("has not finished in {age}"),
        (n, None) => format!("has failed {n} times in {age}"),
        (n, Some(cause)) => format!("has failed {n} times in {age}: {cause}"),
    };
    let others = if cases.len() > 1 { format!("; {} chunks are affected", cases.len()) } else { String::new() };
    Some(format!(
        "{subject} chunk {chunk} (inode {}, chunk servers {}) {outcome}{others}",
        record.ino,
        servers.join(", ")
    ))
}
