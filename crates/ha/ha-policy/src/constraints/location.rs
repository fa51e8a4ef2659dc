//! Location constraints, reduced to a score for each node that they select.

use crate::cluster::Cluster;
use crate::cluster::rules::Scope;
use crate::ids::{NodeId, ResourceId};
use crate::model::{
    BooleanOp, Comparison, Condition, Discovery, LocationSubject, Preference, Role, Rule, RuleScore, Score,
    ValueSource, ValueType,
};

pub struct Location<'a> {
    pub id: &'a str,
    pub resource: ResourceId,
    /// The scores decide which instance is promoted, not where instances run.
    pub for_promotion: bool,
    pub discovery: Discovery,
    /// Sorted by node.
    pub scores: Vec<(NodeId, Score)>,
}

pub fn resolve<'a>(cluster: &Cluster<'a>) -> Vec<Location<'a>> {
    let mut locations = Vec::new();
    for location in cluster.config.locations.iter().filter(|location| cluster.scope().is_alive(&location.lifetime)) {
        let LocationSubject::Resource(name) = &location.subject else { continue };
        let Some(resource) = cluster.tree.find_for_constraint(name) else { continue };
        let mut add = |role: Option<Role>, scores| {
            if role != Some(Role::Stopped) {
                let (for_promotion, discovery) = (role == Some(Role::Promoted), location.discovery);
                let discovery = discovery.unwrap_or(Discovery::Always);
                locations.push(Location { id: &location.id, resource, for_promotion, discovery, scores });
            }
        };
        match &location.preference {
            Preference::Node { node, score } => {
                add(location.role, Vec::from_iter(cluster.nodes.find(node).map(|node| (node, *score))));
            }
            Preference::Rules(rules) => {
                rules.iter().for_each(|rule| add(rule.role.or(location.role), evaluate(cluster, resource, rule)));
            }
        }
    }
    locations
}

fn evaluate(cluster: &Cluster, resource: ResourceId, rule: &Rule) -> Vec<(NodeId, Score)> {
    let reads_resource = may_read_resource(rule);
    let meta = reads_resource.then(|| cluster.tree.meta_values(resource, cluster.scope()));
    let score_on = |id: NodeId| {
        let node = &cluster.nodes[id];
        let parameters = reads_resource.then(|| cluster.tree.parameters(resource, node, cluster.scope()));
        let scope = Scope { parameters: parameters.as_ref(), meta: meta.as_ref(), ..cluster.scope().on(node) };
        scope.holds(rule).then(|| match &rule.score {
            Some(RuleScore::Fixed(score)) => (id, *score),
            Some(RuleScore::Attribute(name)) => {
                (id, node.attribute(name).map_or(Score::NEG_INFINITY, Score::parse_lossy))
            }
            None => (id, Score::ZERO),
        })
    };
    match named_nodes(cluster, rule) {
        Some(nodes) => nodes.into_iter().filter_map(score_on).collect(),
        None => cluster.nodes.all.ids().filter_map(score_on).collect(),
    }
}

fn may_read_resource(rule: &Rule) -> bool {
    rule.conditions.iter().any(|condition| match condition {
        Condition::Rule(_) => true,
        Condition::Attribute(test) => test.value_source != ValueSource::Literal,
        _ => false,
    })
}

/// The only nodes for which the rule can hold, if it names them. Most rules do, and need no test of each node.
fn named_nodes(cluster: &Cluster, rule: &Rule) -> Option<Vec<NodeId>> {
    let mut names = rule.conditions.iter().map(|condition| match condition {
        Condition::Attribute(test)
            if test.attribute == "#uname"
                && test.comparison == Comparison::Equal
                && test.value_source == ValueSource::Literal
                && test.value_type.is_none_or(|value_type| value_type == ValueType::String) =>
        {
            test.value.as_deref()
        }
        _ => None,
    });
    let names = match rule.boolean_op {
        BooleanOp::And => vec![names.find_map(|name| name)?],
        BooleanOp::Or => names.collect::<Option<_>>()?,
    };
    let mut nodes: Vec<NodeId> = names.into_iter().filter_map(|name| cluster.nodes.find(name)).collect();
    nodes.sort_unstable();
    nodes.dedup();
    Some(nodes)
}
