//! `crm_mon`: the state in the layout of Pacemaker's tool.

use crate::Console;
use crate::status::describe_failure;
use crate::store::Store;
use anyhow::Result;
use ha::status::{Kind, Member, Node, State, Status};
use quick_xml::escape::escape;
use std::time::Duration;

/// Show the state of the nodes and resources.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  crm_mon -r -1\n  crm_mon --output-as=xml")]
pub struct CrmMon {
    /// Print the state once, instead of again at every change.
    #[arg(long, short = '1')]
    one_shot: bool,
    /// Include the resources that are stopped.
    #[arg(long, short = 'r')]
    inactive: bool,
    /// The format. XML implies -1 and -r.
    #[arg(long, value_name = "FORMAT", default_value = "text", value_parser = ["text", "xml"])]
    output_as: String,
    /// The time between checks for a change.
    #[arg(long, short = 'i', value_name = "TIME", default_value = "1s", value_parser = input::duration::positive_seconds)]
    interval: u64,
}

impl CrmMon {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let mut store = Store::open(console)?;
        if self.output_as == "xml" {
            print_xml(console, &store.status());
            return Ok(());
        }
        self.print(console, &store.status());
        while !self.one_shot && !console.is_closed() {
            std::thread::sleep(Duration::from_secs(self.interval));
            match store.refresh() {
                Ok(true) => self.print(console, &store.status()),
                Ok(false) => {}
                Err(e) => console.warn(&format!("crm_mon: {e:#}")),
            }
        }
        Ok(())
    }

    fn print(&self, console: &mut dyn Console, status: &Status) {
        let controller =
            status.controller.as_ref().map_or("NONE".into(), |node| format!("{node} - partition with quorum"));
        console.print("Cluster Summary:");
        console.print("  * Stack: pstorage");
        console.print(&format!("  * Current DC: {controller}"));
        console.print(&format!("  * {} nodes configured", status.nodes.len()));
        console.print(&format!("  * {} resource instances configured", instances(status)));
        status.warnings.iter().for_each(|(_, message)| console.print(&format!("  * WARNING: {message}")));
        console.print("");
        console.print("Node List:");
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
        if !status.failures.is_empty() {
            console.print("");
            console.print("Failed Resource Actions:");
            status.failures.iter().for_each(|failure| console.print(&format!("  * {}", describe_failure(failure))));
        }
    }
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
            let role = if has_failed(member) { "FAILED".into() } else { member.role.to_string() };
            let notes = [(member.state == State::Fencing, " (UNCLEAN)"), (!member.is_managed, " (unmanaged)")];
            let notes: String = notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect();
            let Member { name, agent, nodes, .. } = member;
            console.print(format!("  {indent}* {name} ({agent}): {role} {}{notes}", nodes.join(" ")).trim_end());
        }
    }
}

fn print_xml(console: &mut dyn Console, status: &Status) {
    let id = |name: &str| status.nodes.iter().find(|node| node.name == name).map_or("", |node| &node.id);
    let identity = |name: &str| format!(r#"name="{}" id="{}""#, escape(name), escape(id(name)));
    let mut lines = vec![r#"<pacemaker-result api-version="2.25" request="crm_mon --output-as=xml">"#.to_owned()];
    let controller = status.controller.as_deref();
    let controller = controller
        .map_or(r#"present="false""#.into(), |name| format!(r#"present="true" {} with_quorum="true""#, identity(name)));
    lines.push(format!(
        "  <summary>\n    <stack type=\"pstorage\"/>\n    <current_dc {controller}/>\n    <nodes_configured number=\"{}\"/>\n    \
         <resources_configured number=\"{}\"/>\n  </summary>\n  <nodes>",
        status.nodes.len(),
        instances(status)
    ));
    for Node { name, is_online, is_unclean, is_standby, is_in_maintenance, is_leaving, .. } in &status.nodes {
        let running =
            status.services.iter().flat_map(|s| &s.members).filter(|member| member.nodes.contains(name)).count();
        lines.push(format!(
            "    <node {} online=\"{is_online}\" standby=\"{is_standby}\" maintenance=\"{is_in_maintenance}\" \
             unclean=\"{is_unclean}\" shutdown=\"{is_leaving}\" is_dc=\"{}\" resources_running=\"{running}\" type=\"member\"/>",
            identity(name),
            status.controller.as_ref() == Some(name)
        ));
    }
    lines.push("  </nodes>\n  <resources>".into());
    for service in &status.services {
        let element = [(Kind::Group, "group"), (Kind::Clone, "clone")].into_iter().find(|(k, _)| *k == service.kind);
        lines.extend(element.map(|(_, element)| format!(r#"    <{element} id="{}">"#, escape(&service.name))));
        for member @ Member { name, agent, role, nodes, is_managed, is_orphan, .. } in &service.members {
            lines.push(format!(
                "      <resource id=\"{}\" resource_agent=\"{}\" role=\"{role}\" active=\"{}\" orphaned=\"{is_orphan}\" \
                 blocked=\"{}\" managed=\"{is_managed}\" failed=\"{}\" nodes_running_on=\"{}\">",
                escape(name),
                escape(agent.to_string()),
                !nodes.is_empty(),
                member.state == State::Blocked,
                has_failed(member),
                nodes.len()
            ));
            lines.extend(nodes.iter().map(|node| format!("        <node {}/>", identity(node))));
            lines.push("      </resource>".into());
        }
        lines.extend(element.map(|(_, element)| format!("    </{element}>")));
    }
    lines.push("  </resources>\n  <failures>".into());
    lines.extend(status.failures.iter().map(|failure| {
        let (key, task) =
            (format!("{}_{}_{}", failure.resource, failure.operation, failure.interval_ms), &failure.operation);
        let [key, node, reason, task] = [&key, &failure.node, &failure.reason, task.as_str()].map(escape);
        let code = failure.code;
        format!(r#"    <failure op_key="{key}" node="{node}" exitcode="{code}" exitreason="{reason}" task="{task}"/>"#)
    }));
    lines.push("  </failures>\n  <warnings>".into());
    lines.extend(status.warnings.iter().map(|(_, message)| format!("    <warning>{}</warning>", escape(message))));
    lines.push("  </warnings>\n  <status code=\"0\" message=\"OK\"/>\n</pacemaker-result>".into());
    lines.iter().flat_map(|text| text.lines()).for_each(|line| console.print(line));
}
