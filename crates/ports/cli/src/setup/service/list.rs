//! `list-services`: lists the servers configured on this host.

use super::direct;
use anyhow::Result;
use daemon::registry::{self, Entry, Kind};
use std::process::ExitCode;
use terminal::compat;
use terminal::exit::NOT_RUNNING;
use terminal::table::{Cell, Table};

/// List the servers of all clusters that are configured on this host.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage list-services
  pstorage list-services -C --json    list chunk servers for a script

Use `pstorage service` to start, stop and unregister servers.")]
pub struct ListServices {
    /// List only chunk servers.
    #[arg(short = 'C')]
    cs: bool,
    /// List only metadata servers.
    #[arg(short = 'M', conflicts_with = "cs")]
    mds: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

const COLUMNS: &[&str] = &["TYPE", "ID", "CLUSTER", "STATUS", "PID", "PATH"];

fn status(e: &Entry, pid: Option<u32>) -> &'static str {
    match (pid, e.repository.exists()) {
        (Some(_), _) => "running",
        (None, true) => "stopped",
        (None, false) => "missing",
    }
}

fn with_processes(entries: impl Iterator<Item = Entry>) -> Result<Vec<(Entry, Option<u32>)>> {
    entries.map(|e| direct::lock_holder(&e.repository).map(|pid| (e, pid))).collect()
}

fn print_json(found: &[(Entry, Option<u32>)]) {
    let all = found.iter().map(|(e, pid)| {
        serde_json::json!({
            "type": e.kind, "id": e.id, "cluster": e.cluster, "state": status(e, *pid), "pid": pid, "path": e.repository,
        })
    });
    println!("{}", compat::json("list-services", all.collect::<Vec<_>>()));
}

/// `service KIND status --json`.
pub fn status_json(chosen: &[&Entry]) -> Result<ExitCode> {
    let found = with_processes(chosen.iter().copied().cloned())?;
    print_json(&found);
    Ok(ExitCode::from(if found.iter().all(|(_, pid)| pid.is_some()) { 0 } else { NOT_RUNNING }))
}

pub fn list_services(a: &ListServices) -> Result<()> {
    let wanted = |e: &Entry| match e.kind {
        Kind::Mds => !a.cs,
        Kind::Cs => !a.mds,
    };
    let found = with_processes(registry::read()?.into_iter().filter(wanted))?;
    if a.json {
        print_json(&found);
        return Ok(());
    }
    let row = |(e, pid): &(Entry, Option<u32>)| {
        vec![
            Cell::text(if e.kind == Kind::Mds { "MDS" } else { "CS" }),
            Cell::number(e.id, e.id),
            Cell::text(&e.cluster),
            Cell::text(status(e, *pid)),
            Cell::number(pid.map_or("-".into(), |p| p.to_string()), pid.unwrap_or(0)),
            Cell::text(e.repository.display()),
        ]
    };
    let t = Table { columns: COLUMNS, rows: found.iter().map(row).collect() };
    t.print();
    Ok(())
}
