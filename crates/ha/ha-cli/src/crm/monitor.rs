//! `crm_mon`: the state in the layout of Pacemaker's tool.

mod page;
mod xml;

use crate::Console;
use anyhow::Result;
use ha::View;
use ha::status::{Kind, Member, State, Status};
use ha_control::operations::describe_failure;
use ha_control::store::Store;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use types::plural;

/// Show the state of the nodes and resources.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  crm_mon -r -1\n  crm_mon -1 -A -f\n  crm_mon --output-as=xml",
    disable_help_flag = true
)]
pub struct CrmMon {
    /// Print the state once, instead of again at every change.
    #[arg(long, short = '1')]
    one_shot: bool,
    /// Include the resources that are stopped.
    #[arg(long, short = 'r')]
    inactive: bool,
    /// Show the attributes of the nodes.
    #[arg(long, short = 'A')]
    show_node_attributes: bool,
    /// Show the fail counts.
    #[arg(long, short = 'f')]
    failcounts: bool,
    /// List the resources under their nodes.
    #[arg(long, short = 'n')]
    group_by_node: bool,
    /// Print the XML of Pacemaker 1, whose root element is crm_mon.
    #[arg(long, short = 'X')]
    as_xml: bool,
    /// Write a web page to this file. Without a file, print help.
    #[arg(long, short = 'h', value_name = "FILE", num_args = 0..=1)]
    as_html: Option<Option<PathBuf>>,
    /// Keep the web page up to date in the background.
    #[arg(long, short = 'd', requires = "as_html", conflicts_with = "one_shot")]
    daemonize: bool,
    /// Write the id of the background process to this file.
    #[arg(long, short = 'p', value_name = "FILE", requires = "daemonize")]
    pid_file: Option<PathBuf>,
    #[arg(long, hide = true)]
    detached: bool,
    #[arg(long, short = 'c', hide = true)]
    tickets: bool,
    #[arg(long, short = 'V', hide = true, action = clap::ArgAction::Count)]
    verbose: u8,
    /// Print help.
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
    /// The format. XML implies -1 and -r.
    #[arg(long, value_name = "FORMAT", default_value = "text", value_parser = ["text", "xml"])]
    output_as: String,
    /// The time between checks for a change.
    #[arg(long, short = 'i', value_name = "TIME", default_value = "1s", value_parser = input::duration::positive_seconds)]
    interval: u64,
}

impl CrmMon {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let page = match &self.as_html {
            Some(None) => return print_help(console),
            Some(Some(path)) => Some(path),
            None => None,
        };
        let mut store = console.store()?;
        if self.output_as == "xml" || self.as_xml {
            xml::print(console, &store.view, &store.status(), self.as_xml);
            return Ok(());
        }
        let show = |console: &mut dyn Console, store: &Store| {
            let Some(path) = page else {
                self.print(console, &store.view, &store.status());
                return Ok(());
            };
            page::write(path, |page| self.print(page, &store.view, &store.status()))
        };
        show(console, &store)?;
        if self.daemonize && !self.detached {
            return page::detach(self.pid_file.as_deref());
        }
        while !self.one_shot && !console.is_closed() {
            std::thread::sleep(Duration::from_secs(self.interval));
            if let Err(e) = store.refresh().and_then(|is_new| if is_new { show(console, &store) } else { Ok(()) }) {
                console.warn(&format!("crm_mon: {e:#}"));
            }
        }
        Ok(())
    }

    fn print(&self, console: &mut dyn Console, view: &View, status: &Status) {
        let controller =
            status.controller.as_ref().map_or("NONE".into(), |node| format!("{node} - partition with quorum"));
        console.print("Cluster Summary:");
        console.print("  * Stack: pstorage");
        console.print(&format!("  * Current DC: {controller}"));
        console.print(&format!("  * {} configured", plural::count(status.nodes.len(), "node")));
        console.print(&format!("  * {} configured", plural::count(instances(status), "resource instance")));
        status.warnings.iter().for_each(|(_, message)| console.print(&format!("  * WARNING: {message}")));
        console.print("");
        console.print("Node List:");
        if self.group_by_node {
            print_by_node(console, status, self.inactive);
        } else {
            self.print_by_resource(console, status);
        }
        if self.show_node_attributes {
            console.print("");
            console.print("Node Attributes:");
            for (node, pairs) in attributes(view) {
                console.print(&format!("  * Node: {node}:"));
                pairs.iter().for_each(|(name, value)| console.print(&format!("    * {name:32} : {value}")));
            }
        }
        if self.failcounts {
            print_fail_counts(console, status);
        }
        if !status.failures.is_empty() {
            console.print("");
            console.print("Failed Resource Actions:");
            status.failures.iter().for_each(|failure| console.print(&format!("  * {}", describe_failure(failure))));
        }
    }

    fn print_by_resource(&self, console: &mut dyn Console, status: &Status) {
        for node in status.nodes.iter().filter(|node| !["online", "offline"].contains(&node.state())) {
            let state = if node.is_unclean { "UNCLEAN (offline)" } else { node.state() };
            console.print(&format!("  * Node {}: {state}", node.name));
        }
        for (title, state) in [("Online", "online"), ("OFFLINE", "offline")] {
            let names: Vec<&str> = status.nodes.iter().filter(|n| n.state() == state).map(|n| &*n.name).collect();
            if !names.is_empty() {
                console.print(&format!("  * {title}: [ {} ]", names.join(" ")));
            }
        }
        console.print("");
        console.print(if self.inactive { "Full List of Resources:" } else { "Active Resources:" });
        print_resources(console, status, self.inactive);
    }
}

fn print_help(console: &mut dyn Console) -> Result<()> {
    let mut tools = <super::CrmTool as clap::CommandFactory>::command();
    let help = tools.find_subcommand_mut("crm_mon").map(|tool| tool.render_help().to_string());
    help.unwrap_or_default().lines().for_each(|line| console.print(line));
    Ok(())
}

fn print_by_node(console: &mut dyn Console, status: &Status, with_inactive: bool) {
    let members = || status.services.iter().flat_map(|service| &service.members);
    for node in &status.nodes {
        let state = match node.state() {
            _ if node.is_unclean => "UNCLEAN (offline)",
            "offline" => "OFFLINE",
            state => state,
        };
        console.print(&format!("  * Node {}: {state}:", node.name));
        console.print("    * Resources:");
        for member in members().filter(|member| member.nodes.contains(&node.name)) {
            console.print(&format!("      * {}", describe(member, &[])));
        }
    }
    if with_inactive {
        console.print("");
        console.print("Inactive Resources:");
        for member in members().filter(|member| member.nodes.is_empty()) {
            console.print(&format!("  * {}", describe(member, &[])));
        }
    }
}

fn print_fail_counts(console: &mut dyn Console, status: &Status) {
    console.print("");
    console.print("Migration Summary:");
    for failures in status.failures.chunk_by(|a, b| a.node == b.node) {
        console.print(&format!("  * Node: {}:", failures[0].node));
        for failure in failures {
            let time = failure.time.map(|time| format!(" last-failure='{time}'")).unwrap_or_default();
            console.print(&format!("    * {}: fail-count={}{time}", failure.resource, failure.count));
        }
    }
}

/// The permanent and transient attributes of each node that has any, without those that the cluster uses internally.
fn attributes(view: &View) -> BTreeMap<&str, BTreeMap<String, String>> {
    let mut nodes = BTreeMap::new();
    for node in &view.configuration.nodes {
        let sets = node.attributes.iter().rev().filter(|set| set.rule.is_none());
        let permanent = sets.flat_map(|set| &set.attributes).map(|pair| (pair.name.clone(), pair.value.clone()));
        let transient = view.nodes.get(&node.name).map(|own| view.transient_attributes(own)).unwrap_or_default();
        let is_shown = |(name, _): &(String, String)| !name.starts_with('#') || name.starts_with("#health");
        let pairs: BTreeMap<String, String> = permanent.chain(transient).filter(is_shown).collect();
        nodes.extend((!pairs.is_empty()).then_some((node.name.as_str(), pairs)));
    }
    nodes
}

fn describe(member: &Member, nodes: &[String]) -> String {
    let role = if has_failed(member) { "FAILED".into() } else { member.role.to_string() };
    let notes = [(member.state == State::Fencing, "(UNCLEAN)"), (!member.is_managed, "(unmanaged)")];
    let notes = notes.into_iter().filter_map(|(applies, note)| applies.then_some(note));
    let words = Vec::from_iter([role.as_str()].into_iter().chain(nodes.iter().map(String::as_str)).chain(notes));
    format!("{} ({}): {}", member.name, member.agent, words.join(" "))
}

fn instances(status: &Status) -> usize {
    status.services.iter().map(|service| service.members.len()).sum()
}

fn has_failed(member: &Member) -> bool {
    matches!(member.state, State::Failed | State::Blocked) && !member.nodes.is_empty()
}

pub fn print_resources(console: &mut dyn Console, status: &Status, with_inactive: bool) {
    for service in status.services.iter().filter(|service| with_inactive || !service.nodes.is_empty()) {
        match service.kind {
            Kind::Primitive => {}
            Kind::Group => console.print(&format!("  * Resource Group: {}:", service.name)),
            Kind::Clone => console.print(&format!("  * Clone Set: {}:", service.name)),
        }
        for member in &service.members {
            let indent = if service.kind == Kind::Primitive { "" } else { "  " };
            console.print(&format!("  {indent}* {}", describe(member, &member.nodes)));
        }
    }
}
