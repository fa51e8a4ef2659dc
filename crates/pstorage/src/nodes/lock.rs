//! `lock`: runs a command under a cluster-wide lock, and shows the lock manager's state.

mod run;

use crate::nodes::node::complete;
use crate::volumes::volume::Outcome;
use anyhow::{Context, Result};
use data_encoding::HEXLOWER;
use iscsi_cluster::lockspace;
use serde_json::{Value, json};
use session::cluster::ClusterSpec;
use session::leader::{self, Leader, unexpected};
use std::process::ExitCode;
use terminal::table::{Cell, Table};
use terminal::{escape, output};
use types::plural;
use wire::coordination::BATCH_REQUESTS_MAX;
use wire::coordination::query::{Answer, LockInfo, Query, ResourceInfo, SpaceInfo};

/// How long a command waits for its node to be a member.
/// The bytes of a value block that are shown on one line.
const BYTES_PER_LINE: usize = 32;

/// Run a command under a cluster-wide lock, and show the lock manager's state.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl lock run backup -- /usr/local/bin/backup
  pstorage -c mycl lock list
  pstorage -c mycl lock dump default

These locks have names and are independent of files. `pstorage fs locks` shows the locks on files.")]
pub struct Lock {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    Run(run::Run),
    /// List the lockspaces.
    #[command(visible_alias = "ls", after_help = "Example:\n  pstorage -c mycl lock list")]
    List,
    /// Show a lockspace's resources with their value blocks, holders and waiters.
    #[command(after_help = "Example:
  pstorage -c mycl lock dump default

A long listing is read in pages, so it does not show a single instant.")]
    Dump {
        space: String,
    },
    /// Release orphan locks: persistent locks whose program has exited.
    #[command(after_help = "Examples:
  pstorage -c mycl lock purge default backup
  pstorage -c mycl lock purge default              all orphans in the lockspace

A value block is removed with the last lock on its resource.")]
    Purge {
        space: String,
        resource: Option<String>,
        /// Do not ask for confirmation on a terminal.
        #[arg(short, long)]
        yes: bool,
    },
    #[command(hide = true)]
    Guard(run::Guard),
}

pub fn lock(at: &ClusterSpec, a: &Lock) -> Result<ExitCode> {
    match &a.command {
        Command::Run(run) => return run::run(at, run, a.json),
        Command::Guard(guard) => return run::guard(at, guard),
        Command::List => list(at, a.json)?,
        Command::Dump { space } => dump(at, space, a.json)?,
        Command::Purge { space, resource, yes } => purge(at, space, resource.as_deref(), *yes)?.print(a.json),
    }
    Ok(ExitCode::SUCCESS)
}

fn list(at: &ClusterSpec, as_json: bool) -> Result<()> {
    let spaces = match Leader::open(at)?.query(&Query::Spaces)? {
        Answer::Spaces(spaces) => spaces,
        other => return Err(unexpected(&other)),
    };
    let row = |space: &SpaceInfo| {
        let counts = [space.value_len.into(), space.programs, space.resources, space.locks, space.waiting];
        [Cell::text(&space.name)].into_iter().chain(counts.map(|n| Cell::number(n, n as f64))).collect()
    };
    if as_json {
        println!("{}", json!({ "lockspaces": spaces }));
    } else if spaces.is_empty() {
        println!("There are no lockspaces.");
    } else {
        let columns = &["NAME", "VALUE_BYTES", "PROGRAMS", "RESOURCES", "LOCKS", "WAITING"];
        Table { columns, rows: spaces.iter().map(row).collect() }.print();
    }
    Ok(())
}

/// Passes a lockspace's resources to `each`, page by page.
fn for_each_resource(leader: &mut Leader, space: &str, mut each: impl FnMut(&ResourceInfo)) -> Result<()> {
    let mut after = String::new();
    while !output::is_closed() {
        let answer = leader.query(&Query::Resources { space: space.into(), after });
        let page = match answer.with_context(|| format!("cannot list lockspace `{space}`"))? {
            Answer::Resources(page) => page,
            other => return Err(unexpected(&other)),
        };
        page.iter().for_each(&mut each);
        let Some(last) = page.last() else { break };
        after = last.name.clone();
    }
    Ok(())
}

fn to_json(space: &str, resource: &ResourceInfo) -> Value {
    let lock = |lock: &LockInfo| {
        json!({
            "node": lock.node, "pid": lock.pid, "granted": lock.granted, "requested": lock.requested,
            "persistent": lock.is_persistent, "orphan": lock.pid.is_none(),
        })
    };
    let mut json = json!({
        "name": resource.name, "value_hex": HEXLOWER.encode(&resource.value.bytes), "value_valid": !resource.value.is_invalid,
        "value_sequence": resource.value.sequence, "locks": resource.locks.iter().map(lock).collect::<Value>(),
    });
    if let Some(record) = lockspace::decode(space, resource) {
        json["lun_state"] = lockspace::to_json(&record);
    }
    json
}

fn print_resource(space: &str, resource: &ResourceInfo) {
    let (ResourceInfo { name, value, locks }, record) = (resource, lockspace::decode(space, resource));
    println!("resource {}", escape::text(name));
    if value.sequence > 0 || value.is_invalid {
        let validity = if value.is_invalid { "INVALID" } else { "valid" };
        println!(
            "  value       {} bytes, {validity}, stored {}",
            value.bytes.len(),
            plural::count(value.sequence, "time")
        );
    }
    record.iter().flat_map(lockspace::describe).for_each(|line| println!("    {line}"));
    for line in value.bytes.chunks(BYTES_PER_LINE).filter(|_| !matches!(record, Some(Ok(_)))) {
        let text: String = line.iter().map(|b| if (b' '..=b'~').contains(b) { char::from(*b) } else { '.' }).collect();
        println!("    {:<width$}  {text}", HEXLOWER.encode(line), width = 2 * BYTES_PER_LINE);
    }
    for lock in locks {
        let (state, modes) = match (lock.granted, lock.requested) {
            (Some(granted), Some(requested)) => ("converting", format!("{granted} to {requested}")),
            (Some(mode), None) => ("granted", mode.to_string()),
            (None, mode) => ("waiting", mode.map(|mode| mode.to_string()).unwrap_or_default()),
        };
        let owner = match (&lock.node, lock.pid) {
            (Some(node), Some(pid)) => format!("{node}, pid {pid}"),
            (Some(node), None) => format!("{node}, orphan"),
            (None, _) => "orphan".into(),
        };
        println!("  {state:<11} {modes:<9} {owner}");
    }
}

fn dump(at: &ClusterSpec, space: &str, as_json: bool) -> Result<()> {
    let (mut leader, mut all, mut count) = (Leader::open(at)?, Vec::new(), 0);
    for_each_resource(&mut leader, space, |resource| {
        count += 1;
        if as_json { all.push(to_json(space, resource)) } else { print_resource(space, resource) }
    })?;
    if as_json {
        println!("{}", json!({ "lockspace": space, "resources": all }));
    } else if count == 0 {
        println!("Lockspace `{space}` has no locks.");
    }
    Ok(())
}

fn purge(at: &ClusterSpec, space: &str, name: Option<&str>, yes: bool) -> Result<Outcome> {
    let (mut leader, mut names) = (Leader::open(at)?, Vec::new());
    leader::require_server_key(at.name()?)?;
    for_each_resource(&mut leader, space, |resource| {
        let is_chosen = name.is_none_or(|name| name == resource.name) && resource.locks.iter().any(|l| l.pid.is_none());
        names.extend(is_chosen.then(|| resource.name.clone()));
    })?;
    if !names.is_empty() {
        terminal::confirm::confirm(
            &format!("Release the orphan locks on {}?", plural::count(names.len(), "resource")),
            yes,
        )?;
    }
    for resources in names.chunks(BATCH_REQUESTS_MAX) {
        complete(&mut leader, &Query::Purge { space: space.into(), resources: resources.to_vec() }, None)?;
    }
    let text = format!("Released the orphan locks on {}.", plural::count(names.len(), "resource"));
    Ok(Outcome { text, json: json!({ "lockspace": space, "resources": names }) })
}
