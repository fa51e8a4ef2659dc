//! iSCSI targets in `iscsi list` and the dashboard, with their gateways and the shared state of their LUNs.

use iscsi_cluster::{lockspace, portals};
use manage::targets::{LunInfo, PortInfo, PortState, TargetInfo};
use serde_json::{Value, json};
use terminal::{escape, units};
use types::plural;

pub fn to_json(target: &TargetInfo) -> Value {
    let mut json = json!(target.config);
    json["gateways"] = json!(target.gateways);
    for (index, PortInfo { state, problem, sessions, .. }) in target.ports.iter().enumerate() {
        let json = &mut json["ports"][index];
        json["session_count"] = json!(sessions.as_ref().map(|listed| listed.count));
        json["sessions"] = json!(sessions.as_ref().map(|listed| &listed.sessions));
        (json["state"], json["problem"]) = (json!(state), json!(problem));
    }
    for (index, LunInfo { size, t10_dev_id, record, .. }) in target.luns.iter().enumerate() {
        let json = &mut json["luns"][index];
        (json["size"], json["t10_dev_id"]) = (json!(size), json!(t10_dev_id));
        json["state"] = record.as_ref().map_or(Value::Null, lockspace::to_json);
    }
    json
}

pub fn list_json(targets: &[TargetInfo]) -> Value {
    json!({ "targets": targets.iter().map(to_json).collect::<Value>() })
}

pub fn lines(TargetInfo { config, gateways, ports, luns }: &TargetInfo) -> Vec<String> {
    let mut lines = vec![format!("{} ({})", config.name, config.iqn)];
    let mut add =
        |label: &str, text: &str| lines.push(format!("  {label:<13}{}", if text.is_empty() { "none" } else { text }));
    for PortInfo { port, state, problem, sessions } in ports {
        let condition = match (state, port.managed, problem) {
            (.., Some(problem)) => format!("DOWN: {}", escape::text(problem)),
            (PortState::Running, true, _) => "running".into(),
            (PortState::Running, false, _) => "running, from `iscsi serve`".into(),
            (PortState::Starting, ..) => "starting".into(),
            (PortState::Stopped, true, _) => "stopped".into(),
            (PortState::Stopped, false, _) => "stopped, from `iscsi serve`".into(),
        };
        add(
            &format!("port {}:", port.id),
            &format!("{} on node {}, {condition}", portals::list(&port.portals), escape::text(&port.node)),
        );
        for session in sessions.iter().flat_map(|listed| &listed.sessions) {
            add("", &format!("session of {} from {}", escape::text(&session.initiator), session.address));
        }
        if let Some(more @ 1..) = sessions.as_ref().map(|listed| listed.count.saturating_sub(listed.sessions.len())) {
            add("", &format!("and {}", plural::count(more, "more session")));
        }
    }
    if ports.is_empty() {
        add("gateway:", &escape::text(&gateways.join(", ")));
    }
    add("accounts:", &config.accounts.join(", "));
    add("mutual CHAP:", config.target_account.as_deref().unwrap_or_default());
    add("ACL:", &config.acl.join(", "));
    for LunInfo { lun, size, t10_dev_id, record } in luns {
        let (size, access) =
            (size.map_or("missing".into(), units::bytes), if lun.read_only { ", read-only" } else { "" });
        add(&format!("LUN {}:", lun.number), &format!("volume {}, {size}{access}", escape::text(&lun.volume)));
        let id = t10_dev_id.as_deref().unwrap_or("unknown");
        let durability = if lun.write_through { " durability=sync" } else { "" };
        add("", &format!("cluster_mode={} t10_dev_id={id}{durability}", u8::from(lun.cluster_mode)));
        record.iter().flat_map(lockspace::describe).for_each(|line| add("", &line));
    }
    lines
}
