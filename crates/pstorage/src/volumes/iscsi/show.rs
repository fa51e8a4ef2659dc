//! Describes targets, with their gateways and the shared state of their LUNs.

use crate::volumes::volume::{Outcome, with_link};
use anyhow::Result;
use connect::cluster::ClusterSpec;
use connect::leader::Leader;
use connect::link::Link;
use connect::volumes;
use iscsi_cluster::store::{self, PortState, StoredTarget};
use iscsi_cluster::{lockspace, portals, sessions};
use serde_json::{Value, json};
use terminal::{escape, units};

/// Leaves out the secrets.
pub fn describe(at: &ClusterSpec, link: &mut Link, target: &StoredTarget) -> Result<Outcome> {
    let (view, mut leader) = (target.config.view(), Leader::open(at)?);
    let (mut json, mut lines) = (json!(view), vec![format!("{} ({})", view.name, view.iqn)]);
    let mut add =
        |label: &str, text: &str| lines.push(format!("  {label:<13}{}", if text.is_empty() { "none" } else { text }));
    let mut holders = volumes::lock_holders(link, target.ino)?;
    holders.retain(|holder| holder.contains(' '));
    json["gateways"] = json!(holders);
    for (index, port) in view.ports.iter().enumerate() {
        let state = store::port_state(link, target.ino, port.id)?;
        let mut problem = None;
        let condition = match (state, port.managed) {
            (PortState::Running, true) => "running".into(),
            (PortState::Running, false) => "running, from `iscsi serve`".into(),
            (PortState::Starting, _) => "starting".into(),
            (PortState::Stopped, true) if view.started => {
                let known = portals::obstacle(link, &view.name, port, &super::portals::nodes(at)?, 0)?;
                format!(
                    "DOWN: {}",
                    escape::text(problem.insert(known.unwrap_or("see the log of the node's agent".into())))
                )
            }
            (PortState::Stopped, true) => "stopped".into(),
            (PortState::Stopped, false) => "stopped, from `iscsi serve`".into(),
        };
        add(
            &format!("port {}:", port.id),
            &format!("{} on node {}, {condition}", portals::list(&port.portals), escape::text(&port.node)),
        );
        let listed = if state == PortState::Running { sessions::read(link, target.ino, port.id)? } else { None };
        for session in listed.iter().flat_map(|listed| &listed.sessions) {
            add("", &format!("session of {} from {}", escape::text(&session.initiator), session.address));
        }
        if let Some(more) =
            listed.as_ref().map(|listed| listed.count.saturating_sub(listed.sessions.len())).filter(|n| *n > 0)
        {
            add("", &format!("and {more} more sessions"));
        }
        json["ports"][index]["session_count"] = json!(listed.as_ref().map(|listed| listed.count));
        json["ports"][index]["sessions"] = json!(listed.map(|listed| listed.sessions));
        json["ports"][index]["state"] = json!(state);
        json["ports"][index]["problem"] = json!(problem);
    }
    if view.ports.is_empty() {
        add("gateway:", &escape::text(&holders.join(", ")));
    }
    add("accounts:", &view.accounts.join(", "));
    add("mutual CHAP:", view.target_account.as_deref().unwrap_or_default());
    add("ACL:", &view.acl.join(", "));
    for (index, lun) in view.luns.iter().enumerate() {
        let (device, size) = connect::snapshots::manage::find_device(link, &lun.volume)?.unzip();
        let id = lockspace::t10_dev_id_on(device, lun);
        let record = id.as_ref().map(|id| lockspace::read(&mut leader, id)).transpose()?.flatten();
        let (shown_size, access) =
            (size.map_or("missing".into(), units::bytes), if lun.read_only { ", read-only" } else { "" });
        add(&format!("LUN {}:", lun.number), &format!("volume {}, {shown_size}{access}", escape::text(&lun.volume)));
        add(
            "",
            &format!("cluster_mode={} t10_dev_id={}", u8::from(lun.cluster_mode), id.as_deref().unwrap_or("unknown")),
        );
        record.iter().flat_map(lockspace::describe).for_each(|line| add("", &line));
        let json = &mut json["luns"][index];
        (json["size"], json["t10_dev_id"]) = (json!(size), json!(id));
        json["state"] = record.as_ref().map_or(Value::Null, lockspace::to_json);
    }
    Ok(Outcome { text: lines.join("\n"), json })
}

pub fn list(at: &ClusterSpec, only: Option<&str>, as_json: bool) -> Result<()> {
    let targets = with_link(at, |link| {
        let all = match only {
            Some(name) => vec![store::get(link, name)?],
            None => store::all(link)?,
        };
        all.iter().map(|target| describe(at, link, target)).collect::<Result<Vec<Outcome>>>()
    })?;
    if as_json {
        println!("{}", json!({ "targets": targets.into_iter().map(|target| target.json).collect::<Value>() }));
    } else if targets.is_empty() {
        println!("No iSCSI targets. Create one with `pstorage iscsi create -n NAME`.");
    } else {
        targets.iter().flat_map(|target| target.text.lines()).for_each(|line| println!("{line}"));
    }
    Ok(())
}
