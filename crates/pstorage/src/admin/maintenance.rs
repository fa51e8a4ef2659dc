//! `maintenance`: marks chunk servers as temporarily offline, so that their data is not re-replicated.

use crate::observer::{Terminal, cluster};
use anyhow::Result;
use manage::Cluster;
use manage::servers::Servers;
use operations::printed;
use overview::changes::{describe_maintenance, describe_maintenance_ended};
use session::cluster::ClusterSpec;

/// Start and end the maintenance of hosts or chunk servers, during which their data is not re-replicated.
#[derive(clap::Args)]
#[command(subcommand_negates_reqs = true, disable_help_subcommand = true)]
#[command(after_help = "Examples:
  pstorage -c mycl maintenance start host2    before shutting the host down
  pstorage -c mycl maintenance end host2      once the host is back

The older forms `maintenance HOST` and `maintenance --end HOST` keep working.")]
pub struct Maintenance {
    #[command(subcommand)]
    command: Option<Command>,
    /// The older form of `maintenance end`.
    #[arg(long)]
    end: bool,
    /// Do not check whether the servers may stop.
    #[arg(long, conflicts_with = "end")]
    force: bool,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
    /// In the older forms: chunk server ids or host names.
    #[arg(value_name = "ID|HOST", required = true)]
    which: Vec<String>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Put chunk servers into maintenance, so that their data is not re-replicated however long they are offline.
    #[command(after_help = "Examples:
  pstorage -c mycl maintenance start host2        all chunk servers of a host, before shutting it down
  pstorage -c mycl maintenance start 1026 1027    specific chunk servers

Servers in maintenance keep serving requests while they run. While they are offline, their chunks have one replica fewer, and
when they return they resync the writes that they missed. A chunk that is down to one replica is re-replicated without waiting.

The command first makes the check of `pstorage host ok-to-stop`. If stopping would interrupt the cluster, it warns, and on a
terminal asks. It refuses servers without which erasure-coded chunks could not be read.")]
    Start {
        /// Do not check whether the servers may stop.
        #[arg(long)]
        force: bool,
        /// Chunk server ids or host names, as shown by `disk list`.
        #[arg(value_name = "ID|HOST")]
        which: Vec<String>,
    },
    /// End the maintenance of chunk servers.
    #[command(after_help = "Example:
  pstorage -c mycl maintenance end host2

If the servers stay down, their data is re-replicated after `mds.wd.offline_tout` as usual.")]
    End {
        /// Chunk server ids or host names, as shown by `disk list`.
        #[arg(value_name = "ID|HOST")]
        which: Vec<String>,
    },
}

pub fn maintenance(at: &ClusterSpec, a: &Maintenance) -> Result<()> {
    let older_form =
        |which: &[String], is_forced| if a.end { end(at, which, a.json) } else { start(at, which, is_forced, a.json) };
    let (verb, rest, is_forced) = match &a.command {
        None => return older_form(&a.which, a.force),
        Some(Command::Start { force, which }) => ("start", which, *force || a.force),
        Some(Command::End { which }) => ("end", which, a.force),
    };
    match &a.command {
        // The word alone is the name of a host only if the cluster has such a host.
        _ if !a.end && a.which.is_empty() && rest.is_empty() => {
            older_form(&[verb.into()], is_forced).map_err(|error| explain_missing_host(verb, error))
        }
        // A word that cannot be the verb is the name of a host, as it is in the older forms.
        _ if a.end || !a.which.is_empty() => older_form(&[&a.which[..], &[verb.into()], rest].concat(), is_forced),
        Some(Command::End { .. }) => end(at, rest, a.json),
        _ => start(at, rest, is_forced, a.json),
    }
}

fn explain_missing_host(verb: &str, error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref().map(manage::Error::kind) {
        Some(kind @ manage::ErrorKind::NotFound) => kind.error(format!(
            "name a host or a chunk server id after `{verb}`, as in `pstorage maintenance {verb} HOST`; `pstorage disk list` \
             shows them"
        )),
        _ => error,
    }
}

fn start(at: &ClusterSpec, which: &[String], is_forced: bool, as_json: bool) -> Result<()> {
    let terminal = Terminal::default().keeping_warnings();
    let cluster = Cluster::new(at.clone()).with_observer(terminal.clone());
    let which = Vec::from_iter(which.iter().map(String::as_str));
    let start = if is_forced { Servers::force_maintenance } else { Servers::start_maintenance };
    let started = start(&cluster.servers(), &which)?;
    let (lines, warning) = describe_maintenance(at.name()?, &which, &started)?;
    if as_json {
        let mut warnings = terminal.warnings();
        warnings.extend(warning.clone());
        println!("{}", printed::cluster::maintenance(&started.servers, &lines, warnings));
    } else {
        for line in &lines {
            println!("{line}");
        }
    }
    if let Some(warning) = warning {
        eprintln!("pstorage: {warning}");
    }
    Ok(())
}

fn end(at: &ClusterSpec, which: &[String], as_json: bool) -> Result<()> {
    let which = Vec::from_iter(which.iter().map(String::as_str));
    let servers = cluster(at).servers().end_maintenance(&which)?;
    let text = describe_maintenance_ended(&servers);
    if as_json {
        println!("{}", printed::cluster::maintenance(&servers, &[text], Vec::new()));
    } else {
        println!("{text}");
    }
    Ok(())
}
