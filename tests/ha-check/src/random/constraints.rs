//! Random constraints. Colocations and orders follow one random ranking of the resources, so they form no cycles.

use super::Rng;
use ha_policy::model::{
    AttributeTest, BooleanOp, Colocation, ColocationSubject, Comparison, Condition, Configuration, Location,
    LocationSubject, Order, OrderAction, OrderKind, OrderSubject, Preference, Resource, ResourceSet, Rule, RuleScore,
    Score, ValueSource, ValueType, first_value,
};

const INFINITY: i64 = 1_000_000;

pub fn add(rng: &mut Rng, all: &mut Configuration) {
    // The tag's members, which are the first two services, stay first.
    let mut ranking: Vec<Resource> = all.resources[1..].to_vec();
    let fixed = if all.tags.is_empty() { 0 } else { 2 };
    for index in fixed..ranking.len() {
        let other = index + rng.below(ranking.len() - index);
        ranking.swap(index, other);
    }
    if first_value(&all.properties, "symmetric-cluster").is_some() {
        for (resource, node) in all.resources.iter().flat_map(|r| all.nodes.iter().map(move |node| (r, node))) {
            if rng.percent(75) {
                let preference = Preference::Node { node: node.name.clone(), score: Score::new(rng.pick(&[0, 0, 10])) };
                all.locations.push(location(resource.id().into(), preference));
            }
        }
    }
    for _ in 0..rng.below(ranking.len() + 2) {
        let aliases: Vec<String> = all.aliases().into_keys().map(String::from).collect();
        let resource = &ranking[rng.below(ranking.len())];
        let subject = if !aliases.is_empty() && rng.percent(25) { rng.pick(&aliases) } else { name(rng, resource) };
        let score = Score::new(rng.pick(&[-INFINITY, -INFINITY, -50, 10, 50, 100, 100, 300, INFINITY]));
        let preference = match rng.percent(60) {
            true => Preference::Node { node: rng.pick(&all.nodes).name, score },
            false => Preference::Rules(vec![rule(rng, all, score)]),
        };
        all.locations.push(location(subject, preference));
    }
    for _ in 0..rng.below(4) {
        let score = Score::new(rng.pick(&[INFINITY, INFINITY, INFINITY, -INFINITY, -INFINITY, 50, 500, -50]));
        let subject = match related(rng, all, &ranking) {
            Related::Pair(primary, dependent) => {
                let node_attribute = rng.percent(5).then(|| "rack".to_string());
                ColocationSubject::Pair { dependent, dependent_role: None, primary, primary_role: None, node_attribute }
            }
            Related::Sets(sets) => ColocationSubject::Sets(sets.into_iter().rev().collect()),
        };
        all.colocations.push(Colocation { id: String::new(), score, subject, influence: None, lifetime: Vec::new() });
    }
    for _ in 0..rng.below(4) {
        let kind =
            rng.pick(&[&[OrderKind::Mandatory; 6][..], &[OrderKind::Optional; 3], &[OrderKind::Serialize]].concat());
        let symmetrical = rng.percent(20).then_some(false);
        let subject = match related(rng, all, &ranking) {
            Related::Pair(then, first) if symmetrical.is_some() && kind != OrderKind::Serialize && rng.percent(40) => {
                OrderSubject::Pair { first, first_action: OrderAction::Stop, then, then_action: OrderAction::Stop }
            }
            Related::Pair(first, then) => {
                OrderSubject::Pair { first, first_action: OrderAction::Start, then, then_action: OrderAction::Start }
            }
            Related::Sets(sets) => OrderSubject::Sets(sets),
        };
        all.orders.push(Order {
            id: String::new(),
            kind,
            symmetrical,
            require_all: None,
            subject,
            lifetime: Vec::new(),
        });
    }
}

fn location(resource: String, preference: Preference) -> Location {
    let subject = LocationSubject::Resource(resource);
    Location { id: String::new(), subject, role: None, preference, discovery: None, lifetime: Vec::new() }
}

/// The resource's ID, or sometimes that of a group's member.
fn name(rng: &mut Rng, resource: &Resource) -> String {
    match resource {
        Resource::Group(group) if rng.percent(15) => rng.pick(&group.members).id,
        _ => resource.id().to_string(),
    }
}

/// Resources in the order of the ranking.
enum Related {
    Pair(String, String),
    Sets(Vec<ResourceSet>),
}

fn related(rng: &mut Rng, all: &Configuration, ranking: &[Resource]) -> Related {
    let mut chosen: Vec<&Resource> = ranking.iter().collect();
    let count = if rng.percent(20) { 3 + rng.below(2) } else { 2 };
    while chosen.len() > count {
        chosen.remove(rng.below(chosen.len()));
    }
    if let [first, second] = chosen[..] {
        let tag = all.tags.first().filter(|tag| !tag.members.iter().any(|id| id == second.id()) && rng.percent(40));
        return Related::Pair(tag.map_or_else(|| name(rng, first), |tag| tag.id.clone()), name(rng, second));
    }
    let ids: Vec<String> = chosen.iter().map(|resource| resource.id().to_string()).collect();
    let (front, back) = ids.split_at(rng.below(ids.len()));
    let set = |ids: &[String]| ResourceSet { sequential: rng.percent(65), ..ResourceSet::new("", ids.to_vec()) };
    Related::Sets([front, back].into_iter().filter(|ids| !ids.is_empty()).map(set).collect())
}

fn rule(rng: &mut Rng, all: &Configuration, score: Score) -> Rule {
    use Comparison::{Defined, Equal, Greater, LessOrEqual, NotDefined, NotEqual};
    let score = if rng.percent(10) { RuleScore::Attribute("speed".into()) } else { RuleScore::Fixed(score) };
    let boolean_op = rng.pick(&[BooleanOp::And, BooleanOp::Or]);
    let conditions = (0..1 + rng.below(2)).map(|_| {
        let (attribute, comparison, value, value_type) = match rng.below(4) {
            0 => ("#uname", rng.pick(&[Equal, Equal, NotEqual]), Some(rng.pick(&all.nodes).name), None),
            1 => ("rack", rng.pick(&[Equal, NotEqual]), Some(rng.pick(&["a", "B"]).to_string()), None),
            2 => ("speed", rng.pick(&[Defined, NotDefined]), None, None),
            _ => {
                let types = [ValueType::Integer, ValueType::Number, ValueType::String, ValueType::Version];
                let value_type = rng.percent(70).then(|| rng.pick(&types));
                ("speed", rng.pick(&[Greater, LessOrEqual]), Some("20".to_string()), value_type)
            }
        };
        let (id, attribute, value_source) = (String::new(), attribute.to_string(), ValueSource::Literal);
        Condition::Attribute(AttributeTest { id, attribute, comparison, value, value_type, value_source })
    });
    Rule { score: Some(score), boolean_op, conditions: conditions.collect(), ..Rule::default() }
}
