//! Runs the commands that `status` prints.

use super::layout::{HOSTS, host_named};
use super::site::Site;
use crate::operations::advice;
use anyhow::Result;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A command is run once `status` has printed it for this long. A host that has just booted needs that time.
const PATIENCE: Duration = Duration::from_secs(12);

/// A command, and the host on which it is to run if the warning names one.
type Step = (String, Option<usize>);

#[derive(Default)]
pub struct Adviser {
    /// The conditional commands whose condition holds.
    conditions: &'static [&'static str],
    printed_since: BTreeMap<Step, Instant>,
    /// The host on which `status` runs. Two releases may give different advice.
    console: Option<usize>,
    last_codes: Vec<String>,
}

impl Adviser {
    pub fn with_conditions(conditions: &'static [&'static str]) -> Adviser {
        Adviser { conditions, ..Adviser::default() }
    }

    /// An operator who knows that a server is lost does not try to start it first.
    fn commands_of<'a>(&self, warning: &'a str) -> Vec<(&'a str, Option<&'a str>)> {
        let mut all = advice::commands(warning);
        let holds = |(command, _): &(&str, _)| self.conditions.iter().any(|words| advice::has_words(command, words));
        if all.iter().any(holds) {
            all.retain(holds);
        }
        all
    }

    /// Reads `status` once, runs a command that is due, and returns the warnings.
    pub fn follow(&mut self, site: &Site) -> Result<Vec<String>> {
        let console = *self.console.get_or_insert_with(|| site.pick(HOSTS));
        let output = site.run(console, "exec pstorage status")?;
        let warnings = advice::warnings(&(output.stdout + &output.stderr));
        let codes = advice::codes(&warnings);
        if codes != self.last_codes && !codes.is_empty() {
            site.monitor.log(&format!("  status on host{console}: {}", warnings.join("\n    ")));
        }
        self.last_codes = codes;

        // No host has a spare disk for a `PATH`.
        let steps: Vec<Step> = warnings
            .iter()
            .flat_map(|warning| self.commands_of(warning))
            .filter(|(command, _)| advice::is_applicable(command, self.conditions))
            .filter(|(command, _)| !advice::has_words(command, "PATH"))
            .map(|(command, host)| (command.to_owned(), host.and_then(host_named)))
            .collect();
        self.printed_since.retain(|step, _| steps.contains(step));
        let mut is_due =
            |step: &&Step| self.printed_since.entry((*step).clone()).or_insert_with(Instant::now).elapsed() >= PATIENCE;
        if let Some(step) = Vec::from_iter(steps.iter().filter(&mut is_due)).first() {
            self.printed_since.remove(*step);
            run(site, step.1.unwrap_or(console), &step.0)?;
        }
        Ok(warnings)
    }
}

fn run(site: &Site, host: usize, command: &str) -> Result<()> {
    site.monitor.log(&format!("  host{host}# {command}"));
    let output = site.run(host, &format!("with_clock {command}"))?;
    // The exit code of `ha status` and its like describes the cluster.
    if !output.status.success() && !advice::has_words(command, "status") {
        site.monitor.report(format!("the advice `{command}` has failed on host{host}: {}", output.stderr.trim()));
    }
    Ok(())
}
