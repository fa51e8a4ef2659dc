//! `volume recover`.

use super::Outcome;
use crate::observer::Terminal;
use anyhow::{Result, bail};
use manage::volumes::{RecoverOptions, Recovered};
use manage::{Cluster, ClusterSpec};
use operations::destructive;
use serde_json::{Value, json};
use types::plural;

/// Make volumes usable again after a restore of the metadata.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume recover vm2
  pstorage -c mycl volume recover --all
  pstorage -c mycl volume recover vm1 --accept-loss

`status` and `metadata report` name the volumes that need this. A volume gets back what it held at the backup wherever its later
writes are missing. A LUN keeps the reservations of the backup, so first stop the initiators that have been fenced since. Without
--accept-loss, the command gives up no snapshot and puts in no zeros. Restart the volume's guest afterwards.")]
pub struct Recover {
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    name: Option<String>,
    /// Take all volumes that need it.
    #[arg(long)]
    all: bool,
    /// The snapshot that a clone was made from, if that is no longer known.
    #[arg(long, value_name = "VOLUME@NAME", conflicts_with = "all")]
    base: Option<String>,
    /// The clone was flattened after the backup, not deleted, so its empty parts are not filled from its base.
    #[arg(long, conflicts_with = "all")]
    flattened: bool,
    /// Delete snapshots that cannot be read, and give their clones zeros for what is missing. Fill the empty parts of a
    /// deleted clone from its base, and use snapshots that may have later writes. This cannot be undone.
    #[arg(long)]
    accept_loss: bool,
    /// Do not ask for confirmation, and do not warn in a script.
    #[arg(short, long)]
    yes: bool,
    /// Do not show progress bars.
    #[arg(short, long)]
    quiet: bool,
}

pub fn recover(at: &ClusterSpec, a: &Recover, as_json: bool) -> Result<()> {
    let options = RecoverOptions { base: a.base.clone(), flattened: a.flattened, accept_loss: a.accept_loss };
    let cluster = Terminal::default().quiet(a.quiet).assuming_yes(a.yes).manage(at);
    let recover = |cluster: &Cluster| Ok(cluster.volumes().recover(a.name.as_deref(), &options)?);
    let Recovered { actions, mut failures } = match a.accept_loss {
        true => destructive::volumes::lossy_recovery(a.name.as_deref()).run(&cluster, a.yes, recover)?,
        false => recover(&cluster)?,
    };
    let json = json!({
        "actions": actions.iter().map(|(name, text)| json!({ "volume": name, "action": text })).collect::<Value>(),
        "failed": failures.iter().map(|(name, e)| json!({ "volume": name, "error": format!("{e:#}") })).collect::<Value>(),
    });
    if as_json || actions.is_empty() && failures.is_empty() {
        Outcome { text: "Nothing needs to be recovered.".into(), json }.print(as_json);
    } else {
        actions.iter().for_each(|(volume, action)| println!("Volume `{volume}`: {action}."));
    }
    if failures.len() > 1 {
        failures.iter().for_each(|(_, error)| eprintln!("pstorage: {error:#}"));
        bail!("{} not been recovered", plural::phrase(failures.len(), "volume has", "volumes have"));
    }
    failures.pop().map_or(Ok(()), |(_, error)| Err(error.into()))
}
