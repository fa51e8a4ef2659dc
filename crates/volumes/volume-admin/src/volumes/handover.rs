//! The steps by which a command, or a program that starts and stops guests, passes an exclusive volume on. Apart from
//! [`Handover::try_change`], [`Handover::take_by_force`] and [`Handover::end_migration`], they displace only writers that have
//! ended.

use super::attachment::{self, describe};
use anyhow::Result;
use session::bail_as;
use session::link::Link;
use std::time::Duration;
use types::InodeId;
use wire::volume::attachment::{Attachment, AttachmentReply, Change, Owner, Refusal, Role, Writer};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An exclusive volume, and its attachment as it was last read.
pub struct Handover<'a> {
    link: &'a mut Link,
    volume: &'a str,
    ino: InodeId,
    reply: AttachmentReply,
}

impl<'a> Handover<'a> {
    /// Returns `None` unless `volume` names an exclusive volume. It does not wait for a writer that has stalled.
    pub fn open(link: &'a mut Link, volume: &'a str) -> Result<Option<Handover<'a>>> {
        // A decision that was delayed beyond the session must not take effect.
        link.depend_on_session();
        let Some((ino, _)) = super::peek(link, volume)? else { return Ok(None) };
        let reply = attachment::query(link, ino)?;
        Ok(reply.attachment.is_exclusive().then_some(Handover { link, volume, ino, reply }))
    }

    /// Like [`Self::open`], for a command. The volume must exist, and the leader refuses the changes if it is shared. The
    /// attachment is empty until the first [`Self::try_change`] or [`Self::refresh`], because most changes do not depend on it.
    pub fn of_any(link: &'a mut Link, volume: &'a str) -> Result<Handover<'a>> {
        Ok(Handover { ino: super::inode_of(link, volume)?, link, volume, reply: AttachmentReply::default() })
    }

    pub fn attachment(&self) -> &Attachment {
        &self.reply.attachment
    }

    /// Reads the attachment again after `pause`.
    pub fn refresh(&mut self, pause: Duration) -> Result<()> {
        self.link.sleep(pause)?;
        self.reply = attachment::query(self.link, self.ino)?;
        Ok(())
    }

    /// Whether the writer's gateway is in contact with the leader.
    pub fn is_responding(&self, writer: &Writer) -> bool {
        volume::is_served(writer, &self.reply)
    }

    /// Whether the owner has no writer, or one that was on this host and no longer exists.
    pub fn is_vacant(&self, owner: &Owner) -> bool {
        let me = attachment::identity(self.link);
        owner.writer.as_ref().is_none_or(|writer| (me.has_exited)(&writer.id) || me.knows_dead(writer, &self.reply))
    }

    /// Returns a writer that was on this host, and whose gateway is known to have died.
    pub fn dead_writer(&self) -> Option<&Writer> {
        let me = attachment::identity(self.link);
        self.attachment().writers().find(|writer| me.knows_dead(writer, &self.reply))
    }

    /// Sends a change, and returns the leader's refusal, if any. The attachment is then the one that the change has left.
    pub fn try_change(&mut self, change: Change) -> Result<Option<Refusal>> {
        self.reply = attachment::change(self.link, self.ino, self.volume, change)?;
        Ok(self.reply.refusal)
    }

    /// Returns false if the change was refused.
    fn change(&mut self, change: Change) -> Result<bool> {
        let is_accepted = self.try_change(change)?.is_none();
        self.refresh(Duration::ZERO).map(|()| is_accepted)
    }

    /// Waits until the writers that have been displaced so far can no longer write. `on_poll` gets each later attachment, and its
    /// error ends the wait.
    pub fn await_fences(&mut self, mut on_poll: impl FnMut(&Attachment) -> Result<()>) -> Result<()> {
        let mut displaced = self.attachment().fencing.clone();
        while !displaced.is_empty() {
            self.refresh(POLL_INTERVAL)?;
            displaced.retain(|session| self.attachment().fencing.contains(session));
            on_poll(self.attachment())?;
        }
        Ok(())
    }

    /// Fences all writers, and leaves the volume to the next one that opens it.
    pub fn take_by_force(&mut self) -> Result<()> {
        self.change(Change::Detach { force: true, exited: None })?;
        self.await_fences(|_| Ok(()))
    }

    /// Admits a writer of `target`. A volume without an owner needs no migration.
    pub fn begin_migration(&mut self, target: &str) -> Result<()> {
        let is_begun = self.change(Change::BeginMigration { target: attachment::parse_owner(target)? })?;
        if !is_begun && self.attachment().owner.is_some() {
            let volume = self.volume;
            let state = describe(self.attachment());
            bail_as!(
                InUse,
                "cannot migrate volume `{volume}`: it is {state}; run `pstorage volume migrate {volume}` with --finish or \
                 --abort first"
            );
        }
        Ok(())
    }

    /// Ends the migration, if there is one, and fences the side that is not the `winner`.
    pub fn end_migration(&mut self, winner: Role) -> Result<()> {
        if self.attachment().target.is_some() {
            self.change(if winner == Role::Target { Change::FinishMigration } else { Change::AbortMigration })?;
        }
        Ok(())
    }

    /// Ends a migration if the guest on one side `has_ended`. That side gives up its own place, so the other is not fenced.
    pub fn leave_migration(&mut self, has_ended: impl Fn(&Self, &Owner) -> bool) -> Result<()> {
        let (Some(source), Some(target)) = (&self.attachment().owner, &self.attachment().target) else { return Ok(()) };
        match winner_of_migration(has_ended(self, source), has_ended(self, target), target) {
            Some(winner) => self.end_migration(winner),
            None => Ok(()),
        }
    }

    /// Removes an owner whose guest `has_ended`. The leader refuses that if another writer has come meanwhile.
    pub fn release(&mut self, has_ended: impl Fn(&Self, &Owner) -> bool) -> Result<()> {
        let Some(owner) = self.attachment().owner.as_ref().filter(|owner| has_ended(self, owner)) else {
            return Ok(());
        };
        let exited = owner.writer.as_ref().map(|writer| writer.token);
        self.change(Change::Detach { force: false, exited }).map(drop)
    }
}

/// Returns the side that keeps the volume, or `None` while both guests run.
fn winner_of_migration(source_has_ended: bool, target_has_ended: bool, target: &Owner) -> Option<Role> {
    match (source_has_ended, target_has_ended) {
        (false, false) => None,
        (true, false) if target.writer.is_some() => Some(Role::Target),
        // Without its source, a guest that has not yet opened the volume never arrives.
        _ => Some(Role::Owner),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::owner;
    use types::SessionId;

    #[test]
    fn a_migration_is_finished_only_for_a_running_guest_that_has_opened_the_volume() {
        let arrived = owner(Some(SessionId(1)));
        let expected = owner(None);
        for (source_has_ended, target_has_ended, target, winner) in [
            (false, false, &arrived, None),
            (false, false, &expected, None),
            (true, false, &arrived, Some(Role::Target)),
            (true, false, &expected, Some(Role::Owner)),
            (false, true, &arrived, Some(Role::Owner)),
            (true, true, &arrived, Some(Role::Owner)),
        ] {
            let found = winner_of_migration(source_has_ended, target_has_ended, target);
            assert_eq!(found, winner, "{source_has_ended} {target_has_ended} {target:?}");
        }
    }
}
