//! The `pstorage ha` commands that change a running cluster, other than `add`.

use crate::{Console, edits, files, status, validation};
use anyhow::{Result, ensure};
use ha::status::State;
use ha_control::operations::{self, NodeMode, Outcome, Warn};
use ha_control::report::{describe_outcome, service_json};
use ha_control::store::Store;
use ha_policy::model::{Configuration, first_value};
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;
use types::plural::count;

#[derive(clap::Args)]
pub struct Waiting {
    /// Return as soon as the change is saved.
    #[arg(long)]
    no_wait: bool,
    /// Fail if the change has not taken effect after this time. It stays saved.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = input::duration::seconds)]
    timeout: Duration,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Waiting {
    fn limit(&self) -> Option<Duration> {
        (!self.no_wait).then_some(self.timeout)
    }

    /// Prints the state in which a resource ends up, and fails if it is not the expected one.
    pub fn report(
        &self,
        console: &mut dyn Console,
        store: &mut Store,
        id: &str,
        expected: Option<State>,
    ) -> Result<()> {
        self.print(console, id, |warn| operations::outcome(store, id, expected, self.limit(), warn))
    }

    fn print(&self, console: &mut dyn Console, id: &str, run: impl FnOnce(Warn) -> Result<Outcome>) -> Result<()> {
        let outcome = run(&mut |message| console.warn(&format!("warning: {message}")))?;
        match self.json {
            true => console.print(&service_json(&outcome.service).to_string()),
            false if self.no_wait => console.print(&format!("{id}: the change is saved")),
            false => console.print(&describe_outcome(id, &outcome)),
        }
        Ok(())
    }

    /// Prints the state in which all resources end up.
    fn report_all(&self, console: &mut dyn Console, store: &mut Store) -> Result<()> {
        status::print(console, &operations::settle(store, None, self.limit())?, self.json);
        Ok(())
    }
}

#[derive(clap::Args)]
pub struct Target {
    /// The resource.
    pub name: String,
    #[command(flatten)]
    waiting: Waiting,
}

impl Target {
    pub fn set_running(&self, console: &mut dyn Console, is_running: bool) -> Result<()> {
        let (name, mut store) = (&self.name, console.configured_store()?);
        let wait = self.waiting.limit();
        self.waiting.print(console, name, |warn| operations::set_running(&mut store, name, is_running, wait, warn))
    }

    pub fn remove(&self, console: &mut dyn Console) -> Result<()> {
        let (name, mut store) = (&self.name, console.configured_store()?);
        let is_stopping = operations::remove(&mut store, name, self.waiting.limit())?;
        match self.waiting.json {
            true => console.print(&json!({"name": name, "state": "removed", "node": null}).to_string()),
            false if is_stopping => console.print(&format!("{name}: removed, and still stopping")),
            false => console.print(&format!("{name}: removed")),
        }
        Ok(())
    }
}

/// Stop a resource and all that depends on it, and start them again.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage ha restart web
  pstorage ha restart db-clone --on node2

If this command is interrupted, the resource starts again when the timeout has passed.")]
pub struct Restart {
    /// The resource.
    name: String,
    /// Only the instance of a clone on this node.
    #[arg(long, value_name = "NODE")]
    on: Option<String>,
    /// Fail if the stop or the start has not finished after this time.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = input::duration::seconds)]
    timeout: Duration,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Restart {
    pub fn new(name: &str, on: Option<String>, timeout: Duration) -> Restart {
        Restart { name: name.into(), on, timeout, json: false }
    }

    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let mut store = console.configured_store()?;
        let waiting = Waiting { no_wait: false, timeout: self.timeout, json: self.json };
        waiting.print(console, &self.name, |warn| {
            operations::restart(&mut store, &self.name, self.on.as_deref(), self.timeout, warn)
        })
    }
}

/// Move a resource to another node. No constraint is left behind.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  pstorage ha move web\n  pstorage ha move web node2")]
pub struct Move {
    /// The resource.
    name: String,
    /// The node. Defaults to the best other one.
    #[arg(value_name = "NODE")]
    target: Option<String>,
    #[command(flatten)]
    waiting: Waiting,
}

impl Move {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let (name, mut store) = (&self.name, console.configured_store()?);
        let target = operations::request_move(&mut store, name, self.target.as_deref())?;
        self.waiting.report(console, &mut store, name, Some(State::Running))?;
        if self.waiting.no_wait { Ok(()) } else { operations::check_arrival(&store, name, &target) }
    }
}

/// Forget failures, and check again where resources run.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  pstorage ha cleanup web\n  pstorage ha cleanup --on node2")]
pub struct Cleanup {
    /// The resource. Defaults to all that have failed.
    name: Option<String>,
    /// Only on this node.
    #[arg(long, value_name = "NODE")]
    on: Option<String>,
    #[command(flatten)]
    waiting: Waiting,
}

impl Cleanup {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let (name, mut store) = (self.name.as_deref(), console.configured_store()?);
        operations::request_cleanup(&mut store, name, self.on.as_deref())?;
        match name {
            Some(name) => self.waiting.report(console, &mut store, name, None),
            None => self.waiting.report_all(console, &mut store),
        }
    }
}

/// Decide whether a node runs resources.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  pstorage ha node standby node2\n  pstorage ha node online node2")]
pub struct SetNode {
    /// What the node is used for.
    mode: Mode,
    /// The node.
    #[arg(value_name = "NODE")]
    name: String,
    #[command(flatten)]
    waiting: Waiting,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Mode {
    /// Move its resources away, and give it none.
    Standby,
    /// Use it like any other node.
    Online,
    /// Keep it free for the resources of a node that fails.
    Spare,
}

impl SetNode {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let mut store = console.configured_store()?;
        let mode = match self.mode {
            Mode::Standby => NodeMode::Standby,
            Mode::Online => NodeMode::Online,
            Mode::Spare => NodeMode::Spare,
        };
        let status = operations::set_node_mode(&mut store, &self.name, mode, self.waiting.limit())?;
        status::print(console, &status, self.waiting.json);
        Ok(())
    }
}

/// Load a configuration that was written for Pacemaker or Heartbeat, and run it.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage ha import cib.xml
  pstorage ha export > cib.xml && editor cib.xml && pstorage ha import --replace cib.xml

Stop the other cluster manager first. Resources that are already running are found and left running.")]
pub struct Import {
    /// The configuration as CIB XML, or - for standard input. Its status section is ignored.
    file: PathBuf,
    /// Replace a configuration that has resources. Those that the file lacks are stopped.
    #[arg(long)]
    replace: bool,
    /// Load an export of this cluster although the configuration has changed since.
    #[arg(long, requires = "replace")]
    force: bool,
    #[command(flatten)]
    waiting: Waiting,
}

impl Import {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let mut store = console.store()?;
        let configuration = files::read_document(console, &files::display_name(&self.file), &files::read(&self.file)?)?;
        validation::warn_about_changes(console, &store.view.configuration, &configuration);
        edits::replace(&mut store, &configuration, |old| {
            let resources = count(old.resources.len(), "resource");
            ensure!(self.replace || old.resources.is_empty(), "the cluster has {resources}; add --replace");
            let name = |configuration: &Configuration| {
                first_value(&configuration.properties, "cluster-name").map(String::from)
            };
            let is_stale = name(&configuration).is_some()
                && name(&configuration) == name(old)
                && configuration.version.epoch < old.version.epoch;
            ensure!(
                self.force || !is_stale || old.resources.is_empty(),
                "the configuration has changed since this file was exported, and those changes would be lost; export it again, \
                 or add --force"
            );
            Ok(())
        })?;
        self.waiting.report_all(console, &mut store)
    }
}

pub fn export(console: &mut dyn Console) -> Result<()> {
    let store = console.store()?;
    ensure!(store.view.is_configured(), "the cluster has no HA configuration; create one with `pstorage ha add`");
    store.view.stored.xml.lines().for_each(|line| console.print(line));
    Ok(())
}
