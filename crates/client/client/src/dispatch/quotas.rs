//! Routes the reports of sizes that quotas need, and the changes of owners that wait for them.

use super::Client;
use crate::calls::{CallPurpose, Outcome};
use crate::op::ClientError;
use crate::quota::{AccountId, Figures, FileAccounts};
use wire::names::{Attr, MetaError, MetaOp};
use wire::owner_quotas::Owner;

impl Client {
    /// Queues the reports that are due.
    pub(super) fn report_sizes(&mut self) {
        let (growth_of, now) = (|ino| self.files.growth(ino), self.env.now());
        self.data.writes.report_growth(growth_of, &mut self.calls, now);
        for (ticket, report) in self.owner_changes.due_reports(now, growth_of) {
            self.calls.call(CallPurpose::SizeForOwnerChange(ticket), report);
        }
    }
    pub(super) fn on_growth_reported(&mut self, account: AccountId, report: &MetaOp, outcome: Outcome) {
        let figures = outcome.as_ref().map(Figures::of_reply).unwrap_or_default();
        if let MetaOp::ReportSizes { ino, .. } = report
            && let Some(accounts) = self.files.accounts_mut(*ino)
        {
            *accounts = FileAccounts::of(figures);
        }
        self.data.writes.on_growth_reported(account, figures, &mut self.env);
    }

    /// Returns true if the operation changes an owner, and has to wait until the leader knows the size of its file.
    pub(super) fn delay_owner_change(&mut self, ticket: u64, op: &MetaOp) -> bool {
        let Some(ino) = op.owner_change() else { return false };
        let is_limited = self.files.accounts_mut(ino).is_some_and(|accounts| accounts.has_owner_quotas());
        if !is_limited || self.files.growth(ino).is_none_or(|growth| growth.end.is_none() && growth.unsent == 0) {
            return false;
        }
        self.files_handler().with_file(ino, |file| file.writer().write_out());
        self.owner_changes.delay(ticket, ino, op.clone(), self.env.now());
        true
    }
    pub(super) fn resume_owner_change(&mut self, ticket: u64, report: Outcome) {
        let Some(op) = self.owner_changes.take(ticket) else { return };
        match report {
            // The change would have ended with the session too.
            Err(error @ MetaError::SessionGone) => {
                self.ops.complete(ticket, Err(ClientError::Meta(error)), self.env.now());
            }
            _ => self.calls.call(CallPurpose::Application(ticket), op),
        }
    }
    pub(super) fn on_owner_changed(&mut self, attr: &Attr) {
        if let Some(accounts) = self.files.accounts_mut(attr.ino).filter(|accounts| accounts.has_owner_quotas()) {
            accounts.set_owners(Owner::both(attr.uid, attr.gid));
            self.data.writes.expire_quotas(*accounts);
        }
    }
}
