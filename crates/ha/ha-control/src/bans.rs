//! The location constraints with which `crm_resource --ban` keeps a resource off a node. They have Pacemaker's IDs.

use ha_policy::model::{
    AttributeTest, Comparison, Condition, Configuration, DateTest, Location, LocationSubject, Preference, Role, Rule,
    RuleScore, Score, Timestamp, ValueSource,
};

pub fn id(resource: &str, node: &str) -> String {
    format!("cli-ban-{resource}-on-{node}")
}

/// The condition that holds until this time.
pub fn until(end: Timestamp) -> Condition {
    Condition::Date { id: String::new(), test: DateTest::Before(end) }
}

/// Adds a ban, or replaces the one with this ID. `role` is `Promoted` to keep the resource only from being promoted.
pub fn add(
    configuration: &mut Configuration,
    id: String,
    resource: &str,
    node: &str,
    role: Role,
    end: Option<Timestamp>,
) {
    let score = Score::NEG_INFINITY;
    let (preference, role) = match end {
        None => (Preference::Node { node: node.into(), score }, Some(role)),
        Some(end) => {
            let is_node = Condition::Attribute(AttributeTest {
                id: String::new(),
                attribute: "#uname".into(),
                comparison: Comparison::Equal,
                value: Some(node.into()),
                value_type: None,
                value_source: ValueSource::Literal,
            });
            let (score, conditions) = (Some(RuleScore::Fixed(score)), vec![is_node, until(end)]);
            (Preference::Rules(vec![Rule { score, role: Some(role), conditions, ..Rule::default() }]), None)
        }
    };
    configuration.locations.retain(|location| location.id != id);
    let subject = LocationSubject::Resource(resource.into());
    configuration.locations.push(Location { id, subject, role, preference, discovery: None, lifetime: Vec::new() });
}

/// Removes the bans of these resources, and what a move under Pacemaker has left behind.
pub fn clear(configuration: &mut Configuration, resources: &[String], node: Option<&str>) {
    configuration.locations.retain(|location| {
        let LocationSubject::Resource(resource) = &location.subject else { return true };
        let is_ban = match node {
            Some(node) => location.id.eq_ignore_ascii_case(&id(resource, node)),
            None => location.id.starts_with(&id(resource, "")),
        };
        let is_on_node = |node| matches!(&location.preference, Preference::Node { node: own, .. } if own == node);
        let is_move = location.id == format!("cli-prefer-{resource}") && node.is_none_or(is_on_node);
        !(resources.contains(resource) && (is_ban || is_move))
    });
}
