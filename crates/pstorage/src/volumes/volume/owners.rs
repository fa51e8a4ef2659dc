//! `volume attach`, `volume detach` and `volume migrate`: the owners of exclusive volumes.

use super::Outcome;
use crate::observer::Terminal;
use manage::volumes::{Attachment, Migration, Volumes, parse_owner};
use operations::printed;
use session::cluster::ClusterSpec;

/// Give an exclusive volume to an owner, until `volume detach`.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume attach vm1 --to host1
  pstorage -c mycl volume attach vm1 --to host2 --force      after host1 has failed

A gateway's owner name is its node's name, or that of its --owner. Without this command, a volume belongs to the first writer that
opens it, until that one closes it.

With --force, the current writer is fenced, even if the owner stays the same. Once the command has returned, none of its writes
takes effect, and its I/O fails for good. Its host and the other volumes of its gateway keep running.

A gateway cannot tell a fenced iSCSI initiator or remote NBD client from its successor, and refuses both until you add --readmit.
That option also works for a shared volume, which stays without an owner.")]
pub struct Attach {
    name: String,
    /// The new owner.
    #[arg(long, value_name = "OWNER", value_parser = parse_owner)]
    to: String,
    /// Fence the current writer.
    #[arg(long)]
    force: bool,
    /// Admit the owner's fenced iSCSI targets and remote NBD clients again. Stop their old guests first.
    #[arg(long)]
    readmit: bool,
    /// Do not ask if the owner is not a known host.
    #[arg(short, long)]
    yes: bool,
}

/// Leave an exclusive volume without an owner.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl volume detach vm1

The volume must have no writer. One that was cut off or whose gateway has died still counts, because it may come back.")]
pub struct Detach {
    name: String,
    /// Fence the current writer.
    #[arg(long)]
    force: bool,
}

/// Hand an exclusive volume over during a live migration.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume migrate vm1 --to host2      before the guest's second QEMU starts
  pstorage -c mycl volume migrate vm1 --finish        once the guest runs there
  pstorage -c mycl volume migrate vm1 --abort         if it has stayed

In between, the current writer and one writer of the target may both write. The side that loses is fenced.")]
#[command(group = clap::ArgGroup::new("step").required(true))]
pub struct Migrate {
    name: String,
    /// Begin a migration to this owner.
    #[arg(long, value_name = "OWNER", value_parser = parse_owner, group = "step")]
    to: Option<String>,
    /// Make the target the owner.
    #[arg(long, group = "step")]
    finish: bool,
    /// Keep the current owner.
    #[arg(long, group = "step")]
    abort: bool,
    /// Do not ask if the owner is not a known host.
    #[arg(short, long)]
    yes: bool,
}

fn outcome(name: &str, attachment: &Attachment) -> Outcome {
    let mut json = printed::volumes::attachment(attachment);
    json["name"] = name.into();
    let text = match (&attachment.owner, &attachment.target) {
        (None, _) => format!("Volume `{name}` has no owner."),
        (Some(owner), None) => format!("Volume `{name}` is attached to {}.", owner.name),
        (Some(owner), Some(target)) => format!("Volume `{name}` is migrating from {} to {}.", owner.name, target.name),
    };
    Outcome { text, json }
}

pub fn attach(at: &ClusterSpec, a: &Attach) -> manage::Result<Outcome> {
    let cluster = Terminal::default().assuming_yes(a.yes).manage(at);
    let volumes = cluster.volumes();
    if a.force && !a.yes {
        volumes.confirm_successor(&a.name, &a.to)?;
    }
    if a.readmit && !a.force && !volumes.attachment(&a.name)?.is_exclusive() {
        let text = format!("The shared volume `{}` admits the clients of {} again.", a.name, a.to);
        return Ok(Outcome { text, ..outcome(&a.name, &volumes.readmit(&a.name, &a.to)?) });
    }
    let attached = volumes.attach(&a.name, &a.to, a.force)?;
    let attached = if a.readmit { volumes.readmit(&a.name, &a.to)? } else { attached };
    let mut outcome = outcome(&a.name, &attached);
    for id in attached.readmissible(&a.to) {
        outcome.text +=
            &format!("\nStill fenced: {id}. Stop its old guest, and then repeat the command with --readmit.");
    }
    Ok(outcome)
}

pub fn detach(volumes: &Volumes, a: &Detach) -> manage::Result<Outcome> {
    Ok(outcome(&a.name, &volumes.detach(&a.name, a.force)?))
}

pub fn migrate(at: &ClusterSpec, a: &Migrate) -> manage::Result<Outcome> {
    let cluster = Terminal::default().assuming_yes(a.yes).manage(at);
    let volumes = cluster.volumes();
    if let Some(target) = a.to.as_ref().filter(|_| !a.yes) {
        volumes.confirm_successor(&a.name, target)?;
    }
    let end = if a.finish { Migration::Finish } else { Migration::Abort };
    Ok(outcome(&a.name, &volumes.migrate(&a.name, &a.to.clone().map_or(end, Migration::Begin))?))
}
