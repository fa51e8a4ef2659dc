//! Calls alert agents with the variables that Pacemaker defines.

use super::{duration, script};
use crate::{Site, command};
use ha::work::{Alert, AlertSubject};
use ha_policy::model::Timestamp;
use std::time::{SystemTime, UNIX_EPOCH};
use wire::ha::Event;

pub fn call(site: &Site, alert: &Alert) -> Result<(), String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let time = Timestamp(now.as_secs() as i64).civil();
    let mut variables = vec![
        ("recipient", alert.recipient.clone()),
        ("version", env!("CARGO_PKG_VERSION").into()),
        ("timestamp", format!("{:02}:{:02}:{:02}.{:06}", time.hour, time.minute, time.second, now.subsec_micros())),
        ("timestamp_epoch", now.as_secs().to_string()),
        ("timestamp_usec", now.subsec_micros().to_string()),
    ];
    match alert.subject.clone() {
        AlertSubject::Node { name, is_member } => {
            let state = if is_member { "member" } else { "lost" };
            variables.extend([("kind", "node".into()), ("node", name), ("desc", state.into())]);
        }
        AlertSubject::Event(Event::Fence { target, operation, failure }) => {
            let (code, outcome) = failure.map_or((0, "ok".into()), |reason| (1, reason));
            let description = format!("{operation} of {target} by {}: {outcome}", site.node);
            variables.extend([("kind", "fencing".into()), ("node", target), ("task", operation)]);
            variables.extend([("rc", code.to_string()), ("desc", description)]);
        }
        AlertSubject::Event(Event::Operation { resource, operation, code, expected, failure }) => {
            variables.extend([("kind", "resource".into()), ("node", site.node.clone()), ("rsc", resource)]);
            variables.extend([("task", operation), ("rc", code.to_string()), ("target_rc", expected.to_string())]);
            variables.extend([("status", "0".into()), ("desc", failure.unwrap_or("ok".into()))]);
        }
    }
    let mut agent = site.command(&alert.path);
    script::set_variables(&mut agent, "", &alert.parameters);
    agent.envs(variables.into_iter().map(|(name, value)| (format!("CRM_alert_{name}"), value)));
    command::check(&mut agent, command::deadline(duration(alert.timeout))).map(drop)
}
