//! The simulated cluster's configuration. It is stored as a list of words instead of XML.

use ha_policy::model::{
    Agent, AgentClass, AttributeSet, Configuration, Group, Millis, Operation, Primitive, Resource, Task, set_value,
};

pub const SERVICES: [(&str, &[&str]); 3] = [("db", &["disk", "daemon"]), ("vm", &["guest"]), ("web", &["address"])];

/// The words are `power`, and `stop:`, `remove:`, `change:`, `standby:` or `listed:` with a name.
pub fn parse(text: &str, nodes: &[&str]) -> Result<Configuration, String> {
    let has = |kind: &str, name: &str| text.split(' ').any(|word| word == format!("{kind}:{name}"));
    let mut configuration = Configuration::default();
    for (name, members) in SERVICES.into_iter().filter(|(name, _)| !has("remove", name)) {
        let primitive = |id: &&str| Primitive {
            parameters: vec![AttributeSet::of([("port", if has("change", name) { "2" } else { "1" })])],
            meta: vec![AttributeSet::of([
                ("allow-migrate", if name == "vm" { "true" } else { "false" }),
                ("on-move-failure", "stay"),
            ])],
            operations: vec![Operation::new("", Task::Monitor, Millis::from_secs(2))],
            ..Primitive::new(*id, Agent::ocf("test", "Dummy"))
        };
        let meta = vec![AttributeSet::of([("target-role", if has("stop", name) { "Stopped" } else { "Started" })])];
        let members = members.iter().map(primitive).collect();
        configuration.resources.push(Resource::Group(Group { id: name.into(), meta, members, ..Group::default() }));
    }
    if text.contains("power") {
        let agent = Agent { class: AgentClass::Stonith, provider: None, kind: "fence_test".into() };
        configuration.resources.push(Resource::Primitive(Primitive::new("switch", agent)));
    }
    set_value(&mut configuration.resource_defaults, "failure-timeout", "10s");
    ha::add_nodes(&mut configuration, nodes);
    ha::add_nodes(&mut configuration, &Vec::from_iter(text.split(' ').filter_map(|word| word.strip_prefix("listed:"))));
    for node in configuration.nodes.iter_mut().filter(|node| has("standby", &node.name)) {
        set_value(&mut node.attributes, "standby", "on");
    }
    Ok(configuration)
}
