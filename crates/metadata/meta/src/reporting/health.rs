//! Builds the leader's [`Health`] report: whether there is space for new data, and which tasks keep failing.

use super::Reporter;
use super::monitor::seconds;
use crate::observations::{Observations, Streak};
use meta_state::ROOT;
use std::collections::BTreeMap;
use types::plural;
use types::{ChunkId, CsId, Layout};
use wire::health::{Failing, Health, Shortage, Task};
use wire::jobs::Job;

impl Reporter<'_> {
    pub fn health(&self, observations: &Observations) -> Health {
        if !self.cx.is_leader() {
            return Health::default();
        }
        let (allocatable_total, allocatable_free) = self.servers.default_space(self.cx);
        let is_full = |cs: &CsId| self.servers.is_running(self.cx, *cs) && self.servers.is_out_of_space(*cs);
        Health {
            allocatable_free,
            allocatable_total,
            shortage: self.shortage(observations),
            out_of_space: self.servers.ids().filter(is_full).collect(),
            failing: self.failing(observations),
        }
    }

    /// Checks for a shortage of servers by running the same placement as an allocation, so that the two cannot disagree.
    fn shortage(&self, observations: &Observations) -> Option<Shortage> {
        let root = self.cx.state.inode(ROOT)?.layout;
        let check = |layout: Layout| {
            let found =
                self.servers.placing(self.cx).choose(layout.min.into(), self.cx.rule(&layout), &[], 0).len() as u8;
            let default_layout = (layout.min, layout.tier) == (root.min, root.tier);
            // The servers of one site count as one.
            let (needed, found) =
                if found >= layout.min && self.is_second_site_full(&layout) { (2, 1) } else { (layout.min, found) };
            (found < needed).then_some(Shortage { default_layout, tier: layout.tier, needed, found })
        };
        // A cluster may keep all its files on other tiers than that of the root directory.
        let root_tier_exists = self.servers.values().any(|s| self.cx.rule(&root).allows(s.tier()));
        let refused = observations.refused_layout(self.cx.now);
        root_tier_exists.then_some(root).into_iter().chain(refused).find_map(check)
    }

    fn is_second_site_full(&self, layout: &Layout) -> bool {
        let (placing, rule) = (self.servers.placing(self.cx), self.cx.rule(layout));
        let mut chosen = placing.choose(rule.replicas, rule, &[], 0);
        placing.add_second_site(rule, &mut chosen, false, 0);
        self.servers.are_full(self.cx, rule, &self.servers.sites().second_site_servers(self.cx, rule, &chosen))
    }

    pub fn failing(&self, observations: &Observations) -> Vec<Failing> {
        let takeovers = observations.failing_takeovers(self.cx.now).map(|case| (Task::Takeover, case));
        let resyncs = observations.failing_resyncs(self.cx.now).map(|case| (Task::Job(self.job_of(case.0)), case));
        let mut cases: BTreeMap<Task, Vec<(ChunkId, Streak)>> = BTreeMap::new();
        takeovers.chain(resyncs).for_each(|(task, case)| cases.entry(task).or_default().push(case));
        let mut details: BTreeMap<Task, String> =
            cases.iter().filter_map(|(task, cases)| Some((*task, self.describe(*task, cases)?))).collect();
        // Jobs wait for servers that are down, and those servers have their own warnings.
        if self.servers.ids().all(|cs| self.servers.is_running(self.cx, cs)) {
            for (job, idle) in self.recovery.jobs().stalled(self.cx.now) {
                let detail = || format!("job {} has made no progress for {}", job.name(), seconds(idle));
                details.entry(Task::Job(job)).or_insert_with(detail);
            }
        }
        details.into_iter().map(|(task, detail)| Failing { task, detail }).collect()
    }

    /// Returns the job that is responsible for a chunk's new replica.
    fn job_of(&self, chunk: ChunkId) -> Job {
        let Some(record) = self.cx.state.chunk(chunk).filter(|r| !r.is_degraded()) else { return Job::Replicate };
        let members: Vec<CsId> = record.view.members.iter().map(|member| member.cs).collect();
        match members.iter().find(|cs| self.servers.is_leaving(**cs)) {
            Some(cs) => self.cx.job_for(*cs),
            None if self.servers.placing(self.cx).relocate(self.cx.rule_of(chunk), &members, chunk.0).is_some() => {
                Job::Relocate
            }
            None => Job::Balance,
        }
    }

    fn describe(&self, task: Task, cases: &[(ChunkId, Streak)]) -> Option<String> {
        let (chunk, streak) = cases.iter().min_by_key(|(_, streak)| streak.since)?;
        let record = self.cx.state.chunk(*chunk)?;
        let servers: Vec<String> = record.replicas().map(|member| member.cs.to_string()).collect();
        let subject = match task {
            Task::Takeover => "the takeover of".into(),
            Task::Job(job) => format!("job {}: copying", job.name()),
        };
        let age = seconds(self.cx.now.since(streak.since));
        let outcome = match (streak.failures, streak.cause) {
            (0, _) => format!("has not finished in {age}"),
            (n, None) => format!("has failed {} in {age}", plural::count(n, "time")),
            (n, Some(cause)) => format!("has failed {} in {age}: {cause}", plural::count(n, "time")),
        };
        let others = if cases.len() > 1 {
            format!("; {} affected", plural::phrase(cases.len(), "chunk is", "chunks are"))
        } else {
            String::new()
        };
        Some(format!(
            "{subject} chunk {chunk} (inode {}, chunk servers {}) {outcome}{others}",
            record.ino,
            servers.join(", ")
        ))
    }
}
