//! The owners of exclusive volumes.

use super::Volumes;
use crate::{Observer, Result};
use session::{bail_as, error_as};
use std::time::{Duration, Instant};
use volume_admin::volumes::handover::Handover;
use volume_admin::volumes::{self, attachment};
use wire::volume::attachment::{Attachment, AttachmentReply, Change, Refusal};

/// A writer that has just exited may still be closing the volume.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1500);
const NOTE_AFTER: Duration = Duration::from_secs(5);

/// A step of a live migration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Migration {
    /// Admits one writer of this owner beside the current one.
    Begin(String),
    /// Makes the target the owner, and fences the source's writer.
    Finish,
    /// Fences the target's writer.
    Abort,
}

impl Volumes<'_> {
    /// Returns a volume's access mode and owner. It disturbs no guest.
    pub fn attachment(&self, name: &str) -> Result<Attachment> {
        self.0.with_link(|link| {
            let ino = volumes::inode_of(link, name)?;
            Ok(attachment::query(link, ino)?.attachment)
        })
    }

    /// Makes `owner` the owner of an exclusive volume until [`Self::detach`]. It fails with
    /// [`ErrorKind::InUse`](crate::ErrorKind::InUse) if the volume has another, unless `force` fences the current writer. No
    /// write of that one takes effect after this has returned.
    pub fn attach(&self, name: &str, owner: &str, force: bool) -> Result<Attachment> {
        let owner = attachment::parse_owner(owner)?;
        self.change(name, "attach", Change::Attach { owner, force })
    }

    /// Asks the observer before a writer has to give way to an owner whose name is probably mistyped.
    pub fn confirm_successor(&self, name: &str, owner: &str) -> Result<()> {
        let attachment = self.attachment(name)?;
        let is_present = attachment.owner.iter().chain(&attachment.target).any(|present| present.name == owner);
        if is_present || attachment.writers().next().is_none() || owner == session::host_name() {
            return Ok(());
        }
        // A scoped key may not list the hosts.
        let Ok(hosts) = self.0.hosts().list() else { return Ok(()) };
        if hosts.iter().any(|host| host.name == owner || host.node.as_ref().is_some_and(|node| node.name == owner)) {
            return Ok(());
        }
        self.0.observer().warn(&format!(
            "`{owner}` is not in `pstorage host list`. Only a gateway on a host of that name, or with `--owner {owner}`, could \
             then write volume `{name}`"
        ));
        Ok(self.0.observer().confirm(&format!("Hand the volume over to `{owner}`?"))?)
    }

    /// Lifts the fences of an owner's iSCSI targets and remote NBD clients. A gateway cannot tell a new guest behind them from
    /// the fenced one, so that one must have been stopped.
    pub fn readmit(&self, name: &str, owner: &str) -> Result<Attachment> {
        let owner = attachment::parse_owner(owner)?;
        self.change(name, "readmit clients to", Change::Readmit { owner })
    }

    /// Leaves the volume without an owner. Without `force`, it must have no writer, or one that has died on this host.
    pub fn detach(&self, name: &str, force: bool) -> Result<Attachment> {
        self.change(name, "detach", Change::Detach { force, exited: None })
    }

    pub fn migrate(&self, name: &str, step: &Migration) -> Result<Attachment> {
        let (action, change) = match step {
            Migration::Begin(target) => {
                ("migrate", Change::BeginMigration { target: attachment::parse_owner(target)? })
            }
            Migration::Finish => ("finish the migration of", Change::FinishMigration),
            Migration::Abort => ("abort the migration of", Change::AbortMigration),
        };
        let before = self.attachment(name)?;
        let after = self.change(name, action, change)?;
        if let (Some(lost), None) = (before.writers().next(), after.writers().next()) {
            self.0.observer().note(&format!("{lost} was the volume's only writer, and has been fenced"));
        }
        Ok(after)
    }

    /// Lets the first of a volume's two explicit owners get a new writer, by exchanging their places. The caller must know that
    /// both may write, because the volume is not being migrated.
    pub fn become_target(&self, name: &str, owner: &str) -> Result<()> {
        let change = Change::BecomeTarget { owner: attachment::parse_owner(owner)? };
        self.0.with_link(|link| {
            let ino = volumes::inode_of(link, name)?;
            let AttachmentReply { attachment, refusal, .. } = attachment::change(link, ino, name, change)?;
            match refusal {
                None | Some(Refusal::NotMigrating) => Ok(()),
                Some(refusal) => Err(explain(refusal, &attachment, "get a new writer for", name)),
            }
        })
    }

    /// Makes a change, and waits until the writers that it has displaced can no longer write. `action` completes "cannot …".
    fn change(&self, name: &str, action: &str, mut change: Change) -> Result<Attachment> {
        self.0.with_link(|link| {
            let mut volume = Handover::of_any(link, name)?;
            let is_detach = matches!(change, Change::Detach { .. });
            if is_detach {
                volume.refresh(Duration::ZERO)?;
            }
            let started = Instant::now();
            loop {
                if let Change::Detach { exited, .. } = &mut change {
                    *exited = volume.dead_writer().map(|writer| writer.token);
                }
                match volume.try_change(change.clone())? {
                    None => return await_fences(&mut volume, self.0.observer()),
                    Some(Refusal::Owned)
                        if (is_detach || !volume.attachment().is_explicit) && started.elapsed() < CLOSE_TIMEOUT =>
                    {
                        volume.refresh(CLOSE_TIMEOUT / 10)?;
                    }
                    Some(refusal) => return Err(explain(refusal, volume.attachment(), action, name)),
                }
            }
        })
    }
}

fn await_fences(volume: &mut Handover, observer: &dyn Observer) -> anyhow::Result<Attachment> {
    let result = volume.attachment().clone();
    let mut note_at = Some(Instant::now() + NOTE_AFTER);
    volume.await_fences(|now| {
        let name = |attachment: &Attachment| attachment.owner.as_ref().map(|owner| owner.name.clone());
        if result.is_explicit && name(now) != name(&result) {
            bail_as!(Busy, "another command has changed the volume meanwhile; it is {}", attachment::describe(now));
        }
        if note_at.take_if(|at| *at <= Instant::now()).is_some() {
            observer.note(
                "waiting until the former writer is fenced, which takes a running chunk server for each of the volume's chunks; \
                 see `pstorage status`",
            );
        }
        Ok(())
    })?;
    Ok(Attachment { fencing: Vec::new(), ..result })
}

fn explain(refusal: Refusal, attachment: &Attachment, action: &str, name: &str) -> anyhow::Error {
    let start = format!("cannot {action} volume `{name}`: it is {}", attachment::describe(attachment));
    match refusal {
        Refusal::Shared => {
            error_as!(InvalidInput, "{start}; give it an owner with `pstorage volume set {name} --access exclusive`")
        }
        Refusal::Owned if attachment.writers().next().is_none() => {
            error_as!(InUse, "{start}; run `pstorage volume detach {name}` first, or add --force")
        }
        Refusal::Owned | Refusal::Fenced => {
            error_as!(InUse, "{start}; stop that writer, or fence it by adding --force")
        }
        Refusal::Unowned => error_as!(InvalidInput, "{start}, so any owner can open it without a migration"),
        Refusal::Migrating => {
            error_as!(InUse, "{start}; run `pstorage volume migrate {name}` with --finish or --abort first")
        }
        Refusal::NotMigrating => error_as!(InvalidInput, "{start}, and no migration is in progress"),
    }
}
