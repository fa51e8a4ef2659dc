//! The `pstorage ha` commands that change a running cluster, other than `add`.

use crate::columns::count;
use crate::store::Store;
use crate::{Console, edits, files, restart, status, validation};
use anyhow::{Context, Result, bail, ensure};
use ha::Situation;
use ha::status::{Service, State, Status};
use ha_policy::model::{Configuration, Role, first_value, set_value};
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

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
    fn settle(&self, store: &mut Store, name: Option<&str>) -> Result<Status> {
        let is_concerned = |service: &Service| name.is_none_or(|name| service.name == name);
        let mut status = if self.no_wait { store.status() } else { store.settle(self.timeout, is_concerned)? };
        status.warnings.extend(store.node_warnings());
        Ok(status)
    }

    /// Prints the state in which a resource ends up, and fails if it is not the expected one.
    pub fn report(
        &self,
        console: &mut dyn Console,
        store: &mut Store,
        id: &str,
        expected: Option<State>,
    ) -> Result<()> {
        let name = edits::find(&store.view.configuration, id)?.id().to_owned();
        let status = self.settle(store, Some(&name))?;
        let service =
            status.service_of(&name).with_context(|| format!("{name} has no members, or has been removed"))?;
        let member = service.members.iter().find(|member| member.name == id);
        let (state, nodes) = member.map_or((service.state, &service.nodes), |member| (member.state, &member.nodes));
        let fenced = status.warnings.iter().filter(|(code, _)| *code == "ha-fenced-node");
        fenced.for_each(|(_, message)| console.warn(&format!("warning: {message}")));
        if expected.is_some_and(|expected| expected != state) && !self.no_wait {
            status::ensure_managed(service).context("the change is saved, but has no effect yet")?;
            let failure =
                status.failures.iter().find(|f| service.members.iter().any(|member| member.name == f.resource));
            let unseen =
                status.warnings.iter().find(|(code, _)| *code == "ha-unseen-node").map(|(_, text)| text.clone());
            let cause = failure.map_or(unseen.unwrap_or(format!("see `pstorage ha explain {name}`")), |failure| {
                format!(
                    "{}; see the HA manager's log on that node, and run `pstorage ha cleanup {name}` once that is corrected",
                    status::describe_failure(failure)
                )
            });
            bail!("the change is saved, but the state of {id} is `{}`: {cause}", state.name());
        }
        let place = if nodes.is_empty() { String::new() } else { format!(" on {}", nodes.join(", ")) };
        match self.json {
            true => console.print(&status::service_json(service).to_string()),
            false if self.no_wait => console.print(&format!("{id}: the change is saved")),
            false => console.print(&format!("{id}: {}{place}", state.name())),
        }
        Ok(())
    }

    /// Prints the state in which all resources end up.
    fn report_all(&self, console: &mut dyn Console, store: &mut Store) -> Result<()> {
        status::print(console, &self.settle(store, None)?, self.json);
        Ok(())
    }
}

#[derive(clap::Args)]
pub struct Target {
    /// The resource.
    name: String,
    #[command(flatten)]
    waiting: Waiting,
}

impl Target {
    pub fn set_running(&self, console: &mut dyn Console, is_running: bool) -> Result<()> {
        let (name, mut store) = (&self.name, Store::open_configured(console)?);
        let (role, state) = if is_running { (Role::Started, State::Running) } else { (Role::Stopped, State::Stopped) };
        store.edit(&format!("the target role of {name} is {role}"), |draft| edits::set_role(draft, name, role))?;
        self.waiting.report(console, &mut store, name, Some(state))
    }

    pub fn remove(&self, console: &mut dyn Console) -> Result<()> {
        let (name, mut store) = (&self.name, Store::open_configured(console)?);
        let top = edits::find(&store.view.configuration, name)?.id();
        ensure!(top == name, "{name} is part of {top}; remove that, or import a configuration without {name}");
        let is_active = |status: &Status| status.service_of(name).is_some_and(|service| !service.nodes.is_empty());
        // While it is configured, it stops in the order of its constraints.
        if !self.waiting.no_wait
            && let before = store.status()
            && is_active(&before)
        {
            before.service_of(name).map_or(Ok(()), status::ensure_managed)?;
            store
                .edit(&format!("{name} is about to be removed"), |draft| edits::set_role(draft, name, Role::Stopped))?;
            ensure!(
                !is_active(&self.waiting.settle(&mut store, Some(name))?),
                "{name} has not stopped, and was not removed; see `pstorage ha status`, or remove it with --no-wait"
            );
        }
        store.edit(&format!("{name} was removed"), |draft| edits::remove(&mut draft.configuration, name))?;
        match self.waiting.json {
            true => console.print(&json!({"name": name, "state": "removed", "node": null}).to_string()),
            false if is_active(&store.status()) => console.print(&format!("{name}: removed, and still stopping")),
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
        let mut store = Store::open_configured(console)?;
        restart::stop_and_release(&mut store, &self.name, self.on.as_deref(), self.timeout)?;
        let waiting = Waiting { no_wait: false, timeout: self.timeout, json: self.json };
        waiting.report(console, &mut store, &self.name, Some(State::Running))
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
        let (name, mut store) = (&self.name, Store::open_configured(console)?);
        let request = |draft: &mut crate::store::Draft| edits::request_move(draft, name, self.target.as_deref());
        let target = store.edit(&format!("a move of {name} was requested"), request)?;
        self.waiting.report(console, &mut store, name, Some(State::Running))?;
        let has_arrived = store.status().service_of(name).is_some_and(|service| service.nodes.contains(&target));
        ensure!(
            has_arrived || self.waiting.no_wait,
            "{name} did not stay on {target}; see `pstorage ha history {name}`"
        );
        Ok(())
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
        let (name, mut store) = (self.name.as_deref(), Store::open_configured(console)?);
        let summary = format!("a cleanup of {} was requested", name.unwrap_or("all failed resources"));
        store.edit(&summary, |draft| edits::request_cleanup(draft, name, self.on.as_deref()))?;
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
        let mut store = Store::open_configured(console)?;
        let mode = match self.mode {
            Mode::Standby => "in standby",
            Mode::Online => "online",
            Mode::Spare => "a spare",
        };
        store.edit(&format!("node {} is {mode}", self.name), |draft| {
            let attributes = &mut edits::find_node(&mut draft.configuration, &self.name)?.attributes;
            match self.mode {
                Mode::Standby => set_value(attributes, "standby", "on"),
                Mode::Online | Mode::Spare => ["standby", "spare"].iter().for_each(|n| edits::unset(attributes, n)),
            }
            if self.mode == Mode::Spare {
                set_value(attributes, "spare", "true");
            }
            Ok(())
        })?;
        self.waiting.report_all(console, &mut store)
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
        let mut store = Store::open(console)?;
        let configuration = edits::read_document(console, &files::display_name(&self.file), &files::read(&self.file)?)?;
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
    let store = Store::open(console)?;
    ensure!(store.view.is_configured(), "the cluster has no HA configuration; create one with `pstorage ha add`");
    store.view.stored.xml.lines().for_each(|line| console.print(line));
    Ok(())
}

/// Fails if removing the node would let resources start that it may still run, or keep them from ever starting.
pub fn check_removal(console: &dyn Console, node: &str) -> Result<()> {
    let view = Store::open_configured(console)?.view;
    let situation = Situation::new(&view, &view.orders);
    ensure!(
        !situation.awaits_power_fence(node),
        "HA resources wait until it is powered off; switch it off, and run `pstorage node fence {node} --powered-off`"
    );
    let stored = crate::parse(&view.stored.xml, &[]).map_err(anyhow::Error::msg)?;
    let is_listed = stored.nodes.iter().any(|listed| listed.name.eq_ignore_ascii_case(node));
    ensure!(
        !is_listed || !view.configuration.resources.iter().any(|resource| situation.needs_power(resource.id())),
        "the HA configuration lists it, and would wait for it; delete it from the output of `pstorage ha export`, and load \
         that with `pstorage ha import --replace`"
    );
    Ok(())
}
