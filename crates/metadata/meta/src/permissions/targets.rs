//! What a client-only host may see and change of an iSCSI target's configuration. `iscsi::config` defines the format.

use crate::context::Context;
use crate::requests::{OpRequest, OpResult};
use crate::sessions::Sessions;
use serde_json::Value;
use trust::admission::client_id;
use types::Incarnation;
use wire::description::Purpose;
use wire::hello::Features;
use wire::names::{MetaError, MetaOutcome};

/// Replaces the CHAP secrets in the configuration that a query has read with `null`, which no release takes for a secret.
/// Only a gateway on a host for which the target has a port gets them.
pub(crate) fn hide_secrets(cx: &Context, sessions: &Sessions, query: &OpRequest, result: &mut OpResult) {
    if let Ok(MetaOutcome::Body(stored)) = &*result {
        // The agent of an earlier release would take the target for corrupt, and stop its gateway.
        let is_gateway = sessions.purpose(query.session) == Purpose::IscsiGateway
            || !cx.client_supports(query.client, Features::CLIENT_ONLY_ERROR);
        *result = match serde_json::from_slice(stored) {
            Ok(target) if is_gateway && has_port_on_host(&target, query.client) => return,
            Ok(mut target) => {
                clear_secrets(&mut target);
                Ok(MetaOutcome::Body(target.to_string().into_bytes()))
            }
            Err(_) => Err(MetaError::ClientOnlyKey),
        };
    }
}

/// An agent can choose its node's name, so the port has to name the host in the client's key.
fn has_port_on_host(target: &Value, client: Incarnation) -> bool {
    let mut nodes = target["ports"]["all"].as_array().into_iter().flatten().filter_map(|port| port["node"].as_str());
    nodes.any(|node| client_id(node, client) == client)
}

/// The parser limits the depth.
fn clear_secrets(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.entry("secret").and_modify(|secret| *secret = Value::Null);
            members.values_mut().for_each(clear_secrets);
        }
        Value::Array(items) => items.iter_mut().for_each(clear_secrets),
        _ => {}
    }
}

/// Whether two configurations differ only in the ports that gateways record for themselves.
pub(super) fn only_records_a_port(old: &[u8], new: &[u8], client: Incarnation) -> bool {
    let (Ok(old), Ok(new)) = (serde_json::from_slice::<Value>(old), serde_json::from_slice(new)) else { return false };
    // A new port would give the host the secrets.
    let has_secrets = old["accounts"].as_array().is_none_or(|all| !all.is_empty()) || !old["target_account"].is_null();
    if has_secrets && !has_port_on_host(&old, client) {
        return false;
    }
    let configured = |mut target: Value| {
        let ports = target.get_mut("ports")?.as_object_mut()?;
        ports.remove("last_id");
        ports.get_mut("all")?.as_array_mut()?.retain(|port| port["managed"] != false);
        Some(target)
    };
    configured(old).is_some_and(|old| Some(old) == configured(new))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_gateway_can_record_its_port_and_nothing_else() {
        let client = client_id("h1", Incarnation(1));
        let ports = json!({"all": [], "last_id": 0, "insecure": false});
        let old = json!({"accounts": [], "target_account": null, "acl": ["a"], "ports": ports});
        let allows = |pointer: &str, value: Value| {
            let mut new = old.clone();
            *new.pointer_mut(pointer).unwrap() = value;
            only_records_a_port(old.to_string().as_bytes(), new.to_string().as_bytes(), client)
        };
        assert!(allows("/ports/all", json!([{"id": 1, "managed": false}])) && allows("/ports/last_id", json!(1)));
        assert!(!allows("/ports/all", json!([{"id": 1, "managed": true}])) && !allows("/ports/insecure", json!(true)));
        assert!(!allows("/acl", json!([])) && !allows("/accounts", json!([{"user": "u", "secret": "s"}])));
        assert!(!allows("", json!(7)) && !only_records_a_port(b"{", b"{", client));
    }

    #[test]
    fn a_host_cannot_give_itself_a_port_of_a_target_with_secrets() {
        let target = |nodes: &[&str]| {
            let all: Vec<_> = nodes.iter().map(|node| json!({"node": node, "managed": false})).collect();
            json!({"accounts": [{"user": "u", "secret": "s"}], "ports": {"all": all}}).to_string().into_bytes()
        };
        let client = client_id("h1", Incarnation(1));
        assert!(!only_records_a_port(&target(&["h2"]), &target(&["h2", "h1"]), client));
        assert!(only_records_a_port(&target(&["h1"]), &target(&["h1", "h1"]), client));
    }
}
