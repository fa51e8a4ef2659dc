//! `dissolve`: destroys a cluster, and undoes `init` and `join` on its hosts.

use crate::Context;
use anyhow::{Result, bail, ensure};
use host_setup::dissolve::{self, Extent, Outcome, Plan, Remaining};
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Destroy a cluster with all its data, and undo `init` and `join` on its hosts.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage dissolve --dry-run                  show what would be destroyed, and the confirmation
  pstorage dissolve                            show the same, and ask for the confirmation
  pstorage dissolve --confirm mycl-5f0c1d2e    in a script
  pstorage dissolve --this-host                on a host that was off, on a client host, or without a quorum

Run it as root on a storage host. On every running storage host, it stops the services, and deletes the servers, the keys and the
entries that start them at boot. Devices that pstorage has formatted are unmounted and lose their signatures; their blocks are not
overwritten. Other clusters, logs, encryption keys and files that pstorage has not created stay.

It refuses while volumes or mounts are in use. There is no --yes: the confirmation is the cluster's name with the start of its id,
so it fits no other cluster. It names the hosts that it could not reach, and exits with 0 unless it has failed on a host.")]
pub struct Dissolve {
    /// Dissolve only this host's part. A storage host refuses while it can reach a quorum.
    #[arg(long)]
    this_host: bool,
    /// Only show what would be destroyed.
    #[arg(long, conflicts_with = "confirm")]
    dry_run: bool,
    /// Do not ask. --dry-run shows the value.
    #[arg(long, value_name = "NAME-ID")]
    confirm: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

fn explain(reason: Remaining) -> &'static str {
    match reason {
        Remaining::Down => "it is down",
        Remaining::Client => "it is a client host",
        Remaining::NoAnswer => "its host manager has not answered",
    }
}

fn describe(plan: &Plan) -> String {
    let mut text = match plan.volumes.as_deref() {
        None => format!("This destroys this host's part of cluster `{}`.\n", plan.cluster),
        Some([]) => format!("This destroys cluster `{}` with all its files.\n", plan.cluster),
        Some(volumes) => format!(
            "This destroys cluster `{}` with all its files, its snapshots and these volumes: {}.\n",
            plan.cluster,
            volumes.join(", ")
        ),
    };
    for (host, own) in &plan.hosts {
        _ = writeln!(text, "On {host}:");
        own.destroys.iter().for_each(|what| _ = writeln!(text, "  {what}"));
    }
    for (host, reason) in &plan.remaining {
        _ = writeln!(text, "On {host}: nothing yet, because {}.", explain(*reason));
    }
    text.trim_end().into()
}

impl Dissolve {
    pub fn run(&self, context: &Context<'_>) -> Result<()> {
        let (observer, extent) = (context.observer(), if self.this_host { Extent::ThisHost } else { Extent::Cluster });
        let mut prepared = dissolve::plan(context.at, extent, &*observer)?;
        if self.dry_run {
            self.print_plan(&prepared.plan);
            return Ok(());
        }
        prepared.plan.check_unused()?;
        let (shown, expected) = (describe(&prepared.plan), prepared.plan.confirmation.clone());
        shown.lines().for_each(|line| observer.status(line));
        let confirmation = match &self.confirm {
            Some(given) => given.clone(),
            None if observer.can_ask() => {
                // The hosts do not wait for a person.
                drop(prepared);
                eprint!("This cannot be undone. To continue, type `{expected}`: ");
                let mut answer = String::new();
                std::io::stdin().read_line(&mut answer)?;
                ensure!(answer.trim() == expected, "cancelled; nothing was changed");
                prepared = dissolve::plan(context.at, extent, &*observer)?;
                ensure!(
                    describe(&prepared.plan) == shown,
                    "the cluster has changed in the meantime; run the command again"
                );
                expected
            }
            None => bail!("nothing was changed; to destroy all this, add `--confirm {expected}`"),
        };
        let outcomes = prepared.commit(&confirmation, &context.program()?, &*observer)?;
        self.print_outcomes(&prepared.plan, &outcomes);
        let failed = outcomes.iter().filter_map(|(host, outcome)| Some(format!("{host}: {}", outcome.error.as_ref()?)));
        let failed = Vec::from_iter(failed).join("; ");
        ensure!(failed.is_empty(), "not all is dissolved ({failed}); run `pstorage dissolve --this-host` there");
        Ok(())
    }

    fn print_plan(&self, plan: &Plan) {
        if self.json {
            return println!("{}", json!(plan));
        }
        describe(plan).lines().for_each(|line| println!("{line}"));
        plan.uses.iter().for_each(|what| println!("In use, so it would be refused: {what}"));
        let extent = if self.this_host { " --this-host" } else { "" };
        println!("Nothing was changed. To do it, run:\n  pstorage dissolve{extent} --confirm {}", plan.confirmation);
    }

    fn print_outcomes(&self, plan: &Plan, outcomes: &BTreeMap<String, Outcome>) {
        if self.json {
            let mut out = json!(plan);
            out["outcomes"] = json!(outcomes);
            return println!("{out}");
        }
        let done = Vec::from_iter(outcomes.iter().filter(|(_, o)| o.error.is_none()).map(|(host, _)| host.as_str()));
        if !done.is_empty() {
            println!("Cluster `{}` is dissolved on {}.", plan.cluster, done.join(", "));
        }
        for (host, outcome) in outcomes {
            outcome.kept.iter().for_each(|what| println!("On {host}, {what}."));
        }
        if !plan.remaining.is_empty() {
            let hosts = Vec::from_iter(plan.remaining.keys().map(String::as_str)).join(", ");
            println!("On {hosts}, run:\n  pstorage dissolve --this-host --confirm {}", plan.confirmation);
        }
    }
}
