//! The XML forms of `crm_mon`. Agents match them with regular expressions, so the attributes have Pacemaker's order.

use super::{attributes, has_failed, instances};
use crate::Console;
use crate::crm::PACEMAKER_VERSION;
use ha::View;
use ha::status::{Kind, Member, Node, State, Status};
use quick_xml::escape::escape;

/// `is_legacy` selects the root element of `--as-xml`.
pub fn print(console: &mut dyn Console, view: &View, status: &Status, is_legacy: bool) {
    let id = |name: &str| status.nodes.iter().find(|node| node.name == name).map_or("", |node| &node.id);
    let identity = |name: &str| format!(r#"name="{}" id="{}""#, escape(name), escape(id(name)));
    let mut lines = vec![match is_legacy {
        true => format!(r#"<crm_mon version="{PACEMAKER_VERSION}">"#),
        false => r#"<pacemaker-result api-version="2.25" request="crm_mon --output-as=xml">"#.to_owned(),
    }];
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
    lines.push("  </resources>\n  <node_attributes>".into());
    for (node, pairs) in attributes(view) {
        lines.push(format!(r#"    <node name="{}">"#, escape(node)));
        for (name, value) in pairs {
            let value = escape(value).replace('\n', "&#10;");
            lines.push(format!(r#"      <attribute name="{}" value="{value}"/>"#, escape(name)));
        }
        lines.push("    </node>".into());
    }
    lines.push("  </node_attributes>\n  <node_history>".into());
    for failures in status.failures.chunk_by(|a, b| a.node == b.node) {
        lines.push(format!(r#"    <node name="{}">"#, escape(&failures[0].node)));
        for failure in failures {
            let (id, count) = (escape(&failure.resource), failure.count);
            lines.push(format!(r#"      <resource_history id="{id}" fail-count="{count}"/>"#));
        }
        lines.push("    </node>".into());
    }
    lines.push("  </node_history>\n  <failures>".into());
    lines.extend(status.failures.iter().map(|failure| {
        let (key, task) =
            (format!("{}_{}_{}", failure.resource, failure.operation, failure.interval_ms), &failure.operation);
        let [key, node, reason, task] = [&key, &failure.node, &failure.reason, task.as_str()].map(escape);
        let code = failure.code;
        format!(r#"    <failure op_key="{key}" node="{node}" exitcode="{code}" exitreason="{reason}" task="{task}"/>"#)
    }));
    lines.push("  </failures>\n  <warnings>".into());
    lines.extend(status.warnings.iter().map(|(_, message)| format!("    <warning>{}</warning>", escape(message))));
    lines.push("  </warnings>".into());
    lines.push(
        if is_legacy { "</crm_mon>" } else { "  <status code=\"0\" message=\"OK\"/>\n</pacemaker-result>" }.into(),
    );
    lines.iter().flat_map(|text| text.lines()).for_each(|line| console.print(line));
}
