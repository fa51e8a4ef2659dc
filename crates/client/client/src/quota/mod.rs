//! Keeps the growth of leased files within the byte quotas of their directories and owners.
//!
//! The leader learns sizes late, so the client keeps an account for each quota. It commits its sizes with `ReportSizes`,
//! learns what is left, and subtracts its own growth from that until the next report. One host therefore never exceeds a quota.
//! Several do by what they have not reported, which [`STEP`] and the write-back buffer limit.
//!
//! A file is charged to up to three accounts: those of its directory, its user and its group. A file waits only for its own
//! accounts, so an owner at the limit holds up no other.

mod accounts;
mod owner_changes;

pub(crate) use accounts::{AccountId, Figures, FileAccounts};
pub(crate) use owner_changes::OwnerChanges;

use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, Nanos};
use wire::details::REPORTED_SIZES_MAX;
use wire::meta::FileEnd;
use wire::names::MetaOp;

/// How much files may grow after a report has been sent, before the client must have the reply to another.
const STEP: u64 = 16 << 20;
/// The interval between reports while files grow.
const REPORT_INTERVAL: Nanos = Nanos::from_millis(200);
/// How long a figure from the leader may be used.
const VALIDITY: Nanos = Nanos::from_secs(2);

/// Whether a file may grow. The highest verdict of its accounts applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Verdict {
    Allow,
    /// The file is woken when a report has been answered.
    Wait,
    Refuse,
}

/// What a report says about a file that is held under a write lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Growth {
    /// The size, unless the leader knows it.
    pub end: Option<FileEnd>,
    /// The bytes beyond that size that have not been sent to the chunk servers.
    pub unsent: u64,
}

/// A report to the leader.
#[derive(Clone, Copy, Debug, Default)]
struct Report {
    /// The file whose quotas were requested.
    ino: InodeId,
    sent: Nanos,
    /// [`Account::spent`] at that time.
    spent: u64,
    /// The growth that could not be reported, because its data had not been sent to the chunk servers.
    buffered: u64,
}

#[derive(Debug, Default)]
struct Account {
    /// All growth so far, in bytes.
    spent: u64,
    /// The value of `spent` at which the quota is reached.
    limit: u64,
    valid_until: Nanos,
    /// The report from which `limit` stems.
    answered: Report,
    in_flight: Option<Report>,
    /// Files whose size the leader does not know.
    grown: BTreeSet<InodeId>,
    waiting: BTreeSet<InodeId>,
}

impl Account {
    fn is_report_due(&self, now: Nanos) -> bool {
        let is_overdue =
            now.since(self.answered.sent) >= REPORT_INTERVAL || self.spent - self.answered.spent >= STEP / 2;
        self.in_flight.is_none() && (!self.waiting.is_empty() || (is_overdue && !self.grown.is_empty()))
    }
    fn report(&mut self, now: Nanos, growth_of: impl Fn(InodeId) -> Option<Growth>) -> Option<MetaOp> {
        let ino = self.waiting.first().or(self.grown.first()).copied()?;
        let (mut ends, mut buffered) = (Vec::new(), 0u64);
        self.grown.retain(|ino| {
            // The size of any other file was committed with the return of its lease.
            let Some(Growth { end, unsent }) = growth_of(*ino) else { return false };
            buffered = buffered.saturating_add(unsent);
            let fits = ends.len() < REPORTED_SIZES_MAX;
            ends.extend(end.filter(|_| fits));
            unsent > 0 || !fits
        });
        self.in_flight = Some(Report { ino, sent: now, spent: self.spent, buffered });
        Some(MetaOp::ReportSizes { ino, ends })
    }
}

/// The accounts of the quotas under which this client has recently written.
#[derive(Debug, Default)]
pub(crate) struct Quotas(BTreeMap<AccountId, Account>);

impl Quotas {
    /// Takes note of a figure that the leader sent unasked. It omits what this client has not reported, so it can only lower
    /// the limit of an existing account.
    pub fn observe(&mut self, id: AccountId, left: u64, now: Nanos) {
        let new = Account { limit: left, valid_until: now + VALIDITY, ..Account::default() };
        let account = self.0.entry(id).or_insert(new);
        account.limit = account.limit.min(account.spent.saturating_add(left));
    }
    /// Makes the next growth wait for a new figure.
    pub fn expire(&mut self, id: AccountId) {
        self.0.entry(id).and_modify(|account| account.valid_until = Nanos::ZERO);
    }
    /// Decides whether a file may grow, for a change that was submitted at `since`.
    pub fn check(&mut self, id: AccountId, ino: InodeId, growth: u64, since: Nanos, now: Nanos) -> Verdict {
        let account = self.0.entry(id).or_default();
        let (after, report) = (account.spent.saturating_add(growth), account.answered);
        if after > account.limit && report.ino == ino && report.sent >= since {
            return Verdict::Refuse;
        }
        let is_within_step = account.spent == report.spent || after - report.spent <= STEP;
        if after <= account.limit && is_within_step && now < account.valid_until {
            return Verdict::Allow;
        }
        account.waiting.insert(ino);
        Verdict::Wait
    }
    pub fn spend(&mut self, id: AccountId, ino: InodeId, growth: u64) {
        let account = self.0.entry(id).or_default();
        account.spent = account.spent.saturating_add(growth);
        account.grown.insert(ino);
    }
    /// Returns the reports to send now, each with its account.
    pub fn due_reports(
        &mut self,
        now: Nanos,
        growth_of: impl Fn(InodeId) -> Option<Growth>,
    ) -> Vec<(AccountId, MetaOp)> {
        let due = self.0.iter_mut().filter(|(_, account)| account.is_report_due(now));
        let reports = due.filter_map(|(id, account)| Some((*id, account.report(now, &growth_of)?))).collect();
        self.0
            .retain(|_, account| account.in_flight.is_some() || !account.grown.is_empty() || now < account.valid_until);
        reports
    }
    /// Handles the reply to a report, and returns the files to wake. `figures` are those of the report's file, which may have
    /// moved to another directory or owner.
    pub fn on_reply(&mut self, id: AccountId, figures: Figures, now: Nanos) -> BTreeSet<InodeId> {
        let Some(account) = self.0.get_mut(&id) else { return BTreeSet::new() };
        match (account.in_flight.take(), figures.iter().find(|(other, _)| *other == id)) {
            (Some(report), Some((_, left))) => {
                account.limit = report.spent.saturating_add(left.saturating_sub(report.buffered));
                (account.answered, account.valid_until) = (report, now + VALIDITY);
            }
            (Some(report), None) => _ = account.grown.remove(&report.ino),
            (None, _) => {}
        }
        std::mem::take(&mut account.waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::details::ByteQuota;

    const DIRECTORY: AccountId = AccountId { directory: InodeId(2), owner: None };
    const FILE: InodeId = InodeId(3);

    fn left(left: u64) -> Figures {
        Figures { quota: Some(ByteQuota { directory: DIRECTORY.directory, left }), owners: None }
    }
    fn answer(quotas: &mut Quotas, bytes: u64, now: Nanos) {
        assert_eq!(quotas.due_reports(now, |_| None).len(), 1);
        assert_eq!(quotas.on_reply(DIRECTORY, left(bytes), now), [FILE].into());
    }

    #[test]
    fn growth_is_refused_only_on_a_figure_that_is_newer_than_the_write() {
        let (mut quotas, [t1, t2]) = (Quotas::default(), [1, 2].map(Nanos::from_secs));
        quotas.observe(DIRECTORY, 100, t1);
        assert_eq!(quotas.check(DIRECTORY, FILE, 100, t1, t1), Verdict::Allow);
        quotas.spend(DIRECTORY, FILE, 100);
        quotas.observe(DIRECTORY, 100, t1);
        assert_eq!(quotas.check(DIRECTORY, FILE, 1, t1, t1), Verdict::Wait);
        answer(&mut quotas, 0, t1);
        assert_eq!(quotas.check(DIRECTORY, FILE, 1, t1, t1), Verdict::Refuse);
        assert_eq!(quotas.check(DIRECTORY, FILE, 1, t2, t2), Verdict::Wait, "files may have been deleted since");
        answer(&mut quotas, 50, t2);
        assert_eq!(quotas.check(DIRECTORY, FILE, 50, t2, t2), Verdict::Allow);
    }

    #[test]
    fn unreported_growth_is_limited() {
        let (mut quotas, now) = (Quotas::default(), Nanos::from_secs(1));
        quotas.observe(DIRECTORY, u64::MAX, now);
        quotas.spend(DIRECTORY, FILE, STEP);
        assert_eq!(quotas.check(DIRECTORY, FILE, 1, now, now), Verdict::Wait);
        answer(&mut quotas, u64::MAX, now);
        assert_eq!(
            quotas.check(DIRECTORY, FILE, 4 * STEP, now, now),
            Verdict::Allow,
            "one write may leave a large hole"
        );
        assert_eq!(quotas.check(DIRECTORY, FILE, 1, now, now + VALIDITY), Verdict::Wait);
    }
}
