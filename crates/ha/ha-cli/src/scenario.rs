//! The options that the planning commands share: the file, the rules, the time and the events to play.

use crate::{Console, files};
use anyhow::{Context, Result, anyhow, bail};
use cib::Severity;
use cib::limits::MAX_ID_BYTES;
use clap::builder::{BoolishValueParser, PossibleValuesParser, TypedValueParser};
use ha::Situation;
use ha_control::present;
use ha_policy::Warning;
use ha_policy::model::{Cluster, Keyword, PlacementRules, Role, Task, Timestamp, first_value};
use ha_policy::scenario::{OperationResult, Simulation};
use serde_json::{Value, json};
use std::path::PathBuf;
use types::plural::count;

const EVENTS: &str = "Events, applied in this order";

#[derive(clap::Args)]
pub struct Scenario {
    /// The configuration and state as CIB XML, or - for standard input. Defaults to the running cluster.
    #[arg(long, short = 'x', value_name = "FILE")]
    cib: Option<PathBuf>,
    /// The placement rules. Defaults to the cluster property placement-rules, or else to native.
    #[arg(long, value_parser = rules_parser())]
    rules: Option<PlacementRules>,
    /// The time for date rules and failure timeouts, in ISO 8601 (UTC without an offset) or as @SECONDS. Defaults to the
    /// file's execution-date, or else to the present.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    now: Option<Timestamp>,
    /// Bring nodes online, and add those that the file does not list.
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', value_parser = parse_node, help_heading = EVENTS)]
    node_up: Vec<String>,
    /// Set a transient attribute of an online node, such as a promotion score (node1:master-db=100) or pingd.
    #[arg(long, value_name = "NODE:NAME=VALUE", value_parser = parse_attribute, help_heading = EVENTS)]
    node_attr: Vec<NodeAttribute>,
    /// Take nodes away that have shut down cleanly.
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', value_parser = parse_node, help_heading = EVENTS)]
    node_down: Vec<String>,
    /// Lose nodes without warning.
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', value_parser = parse_node, help_heading = EVENTS)]
    node_fail: Vec<String>,
    /// Put nodes in standby.
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', value_parser = parse_node, help_heading = EVENTS)]
    standby: Vec<String>,
    /// End the standby of nodes.
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', value_parser = parse_node, help_heading = EVENTS)]
    unstandby: Vec<String>,
    /// Set the target-role of resources to Stopped.
    #[arg(long, value_name = "RESOURCE,...", value_delimiter = ',', help_heading = EVENTS)]
    stop: Vec<String>,
    /// Set the target-role of resources to Started.
    #[arg(long, value_name = "RESOURCE,...", value_delimiter = ',', help_heading = EVENTS)]
    start: Vec<String>,
    /// Record the result of an operation as if it had just run. The form is that of --op-fail.
    #[arg(long, value_name = "RESULT", help_heading = EVENTS)]
    op_inject: Vec<OperationResult>,
    /// Let an operation fail the next time it runs, which for a running monitor is at once. The form is
    /// RESOURCE_OPERATION_INTERVAL@NODE=CODE, with the interval in milliseconds: db_monitor_10000@node1=7.
    #[arg(long, value_name = "RESULT", help_heading = EVENTS)]
    op_fail: Vec<OperationResult>,
    /// Decide whether the cluster has quorum. By default, it follows the majority of the nodes as they come and go.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    #[arg(help_heading = EVENTS)]
    quorum: Option<bool>,
}

#[derive(Clone)]
struct NodeAttribute {
    node: String,
    name: String,
    value: String,
}

fn parse_attribute(text: &str) -> Result<NodeAttribute, String> {
    const FORM: &str = "expected NODE:NAME=VALUE without control characters, such as node1:master-db=100";
    let (node, pair) = text.split_once(':').ok_or(FORM)?;
    let (name, value) = pair.split_once('=').ok_or(FORM)?;
    if name.is_empty() || pair.contains(char::is_control) {
        return Err(FORM.into());
    }
    Ok(NodeAttribute { node: parse_node(node)?, name: name.into(), value: value.into() })
}

/// A failure of any operation counts, so a misspelt name would pass for the one that was meant.
fn note_unknown_operation(console: &mut dyn Console, cluster: &Cluster, result: &OperationResult) {
    let Task::Other(name) = &result.task else { return };
    let configuration = cluster.configuration.expanded();
    let primitives = configuration.primitives().filter(|primitive| primitive.id == result.primitive());
    if primitives.flat_map(|primitive| &primitive.operations).all(|operation| operation.task != result.task) {
        console.warn(&format!(
            "note: --op-inject {result} is recorded, but `{name}` is neither a standard operation nor one of the \
             resource's; check its spelling"
        ));
    }
}

fn rules_parser() -> impl TypedValueParser<Value = PlacementRules> {
    let names = PlacementRules::ALL.iter().map(|rules| rules.as_str());
    PossibleValuesParser::new(names).map(|name| PlacementRules::parse(&name).unwrap_or_default())
}

fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    // A date without separators has at most eight digits.
    let seconds = text.strip_prefix('@').or(Some(text).filter(|text| text.len() > 8)).and_then(|s| s.parse().ok());
    let time = seconds.map(Timestamp).or_else(|| Timestamp::parse(text));
    time.filter(|time| (1970..=9999).contains(&time.civil().year))
        .ok_or("expected a time from 1970 on, such as 2030-01-20, 2030-01-20T12:30:00+01:00 or @1895140800")
}

fn parse_node(text: &str) -> Result<String, String> {
    let name = text.trim();
    if name.is_empty() || name.len() > MAX_ID_BYTES || name.contains(|c: char| c.is_control() || c.is_whitespace()) {
        return Err(format!("expected a host name of up to {MAX_ID_BYTES} bytes; separate several with commas"));
    }
    Ok(name.to_string())
}

impl Scenario {
    /// Reads the file and plays the events.
    pub fn load(&self, console: &mut dyn Console) -> Result<Simulation> {
        let (mut simulation, _) = self.open(console)?;
        self.play(&mut simulation, console)?;
        Ok(simulation)
    }

    /// Like [`Self::load`], but for questions about a running cluster: a file without state gets all its nodes online.
    /// Without a file, this also returns the manager's view of the cluster.
    pub fn load_running(&self, console: &mut dyn Console) -> Result<(Simulation, Option<Situation>)> {
        let (mut simulation, situation) = self.open(console)?;
        let Cluster { configuration, state } = &simulation.cluster;
        if state.nodes.is_empty() && self.node_up.is_empty() && !configuration.nodes.is_empty() {
            console.warn("note: the file has no state, so all nodes are taken to be online");
            let names: Vec<String> = configuration.nodes.iter().map(|node| node.name.clone()).collect();
            names.iter().for_each(|name| simulation.node_up(name));
        }
        self.play(&mut simulation, console)?;
        Ok((simulation, situation))
    }

    fn open(&self, console: &mut dyn Console) -> Result<(Simulation, Option<Situation>)> {
        let Some(path) = &self.cib else {
            let store = console.configured_store().context("without --cib FILE, the running cluster is used")?;
            let (simulation, situation) = store.simulation(self.now.unwrap_or_else(present), self.rules);
            return Ok((simulation, Some(situation)));
        };
        let name = files::display_name(path);
        let cib::Document { cluster, findings } =
            cib::read(&files::read(path)?).map_err(|error| anyhow!("{name}: {error}"))?;
        findings.iter().for_each(|finding| console.warn(&format!("{}: {name}: {finding}", finding.severity)));
        let property = first_value(&cluster.configuration.properties, "placement-rules");
        let errors = findings.iter().filter(|finding| finding.severity == Severity::Error).count();
        // Pacemaker carries on without the invalid parts, and the `pacemaker` rules show what it would do.
        if errors > 0 && self.rules.or(property.and_then(PlacementRules::parse)) != Some(PlacementRules::Pacemaker) {
            bail!("{name} has {}; correct the lines listed above", count(errors, "error"));
        }
        let now = self.now.or(cluster.state.recorded_at).unwrap_or_else(present);
        Ok((Simulation::new(cluster, now, self.rules), None))
    }

    fn play(&self, simulation: &mut Simulation, console: &mut dyn Console) -> Result<()> {
        let listed = simulation.cluster.configuration.nodes.len();
        if self.node_up.len() > cib::limits::MAX_NODES {
            bail!("--node-up names more than the limit of {} nodes; name fewer", cib::limits::MAX_NODES);
        }
        self.node_up.iter().for_each(|node| simulation.node_up(node));
        let configuration = &mut simulation.cluster.configuration;
        if configuration.nodes.len() > listed {
            cib::limits::check(configuration).map_err(|(cause, remedy)| anyhow!("--node-up: {cause}; {remedy}"))?;
            cib::match_fencing_patterns(configuration);
            for node in configuration.nodes[listed..].iter().filter(|_| listed > 0) {
                console.warn(&format!("note: the file does not list node `{}`, so it is added", node.name));
            }
        }
        for NodeAttribute { node, name, value } in &self.node_attr {
            simulation.set_node_attribute(node, name, value).context("--node-attr")?;
        }
        self.node_down.iter().try_for_each(|node| simulation.node_down(node)).context("--node-down")?;
        self.node_fail.iter().try_for_each(|node| simulation.node_fail(node)).context("--node-fail")?;
        self.standby.iter().try_for_each(|node| simulation.set_standby(node, true)).context("--standby")?;
        self.unstandby.iter().try_for_each(|node| simulation.set_standby(node, false)).context("--unstandby")?;
        self.stop.iter().try_for_each(|id| simulation.set_target_role(id, Role::Stopped)).context("--stop")?;
        self.start.iter().try_for_each(|id| simulation.set_target_role(id, Role::Started)).context("--start")?;
        cib::limits::check_probes(&simulation.cluster).map_err(|(cause, remedy)| anyhow!("{cause}; {remedy}"))?;
        self.op_inject.iter().try_for_each(|result| simulation.inject(result)).context("--op-inject")?;
        self.op_inject.iter().for_each(|result| note_unknown_operation(console, &simulation.cluster, result));
        self.op_fail.iter().try_for_each(|result| simulation.fail_operation(result)).context("--op-fail")?;
        self.quorum.into_iter().for_each(|has_quorum| simulation.set_quorum(has_quorum));
        if !simulation.cluster.state.nodes.iter().any(|node| node.is_online()) {
            console.warn("note: no node is online; bring some up with --node-up NODE,NODE,...");
        }
        Ok(())
    }
}

pub fn warnings_json<'a>(warnings: impl IntoIterator<Item = &'a Warning>) -> Value {
    warnings.into_iter().map(|warning| json!({"code": warning.code(), "message": warning.to_string()})).collect()
}

/// Prints the first few warnings of each kind.
pub fn print_warnings<'a>(console: &mut dyn Console, warnings: impl IntoIterator<Item = &'a Warning>) {
    const PER_KIND: usize = 10;
    let mut counts = std::collections::BTreeMap::new();
    for warning in warnings {
        let seen = counts.entry(warning.code()).or_insert(0);
        *seen += 1;
        if *seen <= PER_KIND {
            console.warn(&format!("warning: {warning}"));
        }
    }
    for (code, seen) in counts.into_iter().filter(|(_, seen)| *seen > PER_KIND) {
        console.warn(&format!("warning: {} more of the kind {code}; --json lists all", seen - PER_KIND));
    }
}
