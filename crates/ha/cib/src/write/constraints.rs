//! Writes `<constraints>`.

use super::output::Output;
use super::rules::write_rule;
use ha_policy::model::{
    Colocation, ColocationSubject, Configuration, Location, LocationSubject, Order, OrderSubject, Preference,
    ResourceSet, Rule, SetOrdering,
};

pub fn write(out: &mut Output, configuration: &Configuration) {
    out.open("constraints");
    configuration.locations.iter().for_each(|location| write_location(out, location));
    configuration.colocations.iter().for_each(|colocation| write_colocation(out, colocation));
    configuration.orders.iter().for_each(|order| write_order(out, order));
    out.close();
}

fn write_location(out: &mut Output, location: &Location) {
    out.open("rsc_location").id(&location.id);
    match &location.subject {
        LocationSubject::Resource(name) => out.attribute("rsc", name),
        LocationSubject::Pattern { pattern, .. } => out.attribute("rsc-pattern", pattern),
        LocationSubject::Sets(_) => out,
    };
    out.optional("role", location.role).optional("resource-discovery", location.discovery);
    if let Preference::Node { node, score } = &location.preference {
        out.attribute("node", node).attribute("score", score);
    }
    if let LocationSubject::Sets(sets) = &location.subject {
        write_sets(out, sets);
    }
    if let Preference::Rules(rules) = &location.preference {
        rules.iter().for_each(|rule| write_rule(out, rule));
    }
    write_lifetime(out, &location.lifetime);
    out.close();
}

fn write_colocation(out: &mut Output, colocation: &Colocation) {
    out.open("rsc_colocation").id(&colocation.id);
    if let ColocationSubject::Pair { dependent, dependent_role, primary, primary_role, node_attribute } =
        &colocation.subject
    {
        out.attribute("rsc", dependent).optional("rsc-role", *dependent_role);
        out.attribute("with-rsc", primary).optional("with-rsc-role", *primary_role);
        out.optional("node-attribute", node_attribute.as_ref());
    }
    out.attribute("score", colocation.score).optional("influence", colocation.influence);
    write_lifetime(out, &colocation.lifetime);
    if let ColocationSubject::Sets(sets) = &colocation.subject {
        write_sets(out, sets);
    }
    out.close();
}

fn write_order(out: &mut Output, order: &Order) {
    out.open("rsc_order").id(&order.id);
    if let OrderSubject::Pair { first, first_action, then, then_action } = &order.subject {
        out.attribute("first", first).attribute("first-action", first_action);
        out.attribute("then", then).attribute("then-action", then_action);
    }
    out.attribute("kind", order.kind).optional("symmetrical", order.symmetrical);
    out.optional("require-all", order.require_all);
    write_lifetime(out, &order.lifetime);
    if let OrderSubject::Sets(sets) = &order.subject {
        write_sets(out, sets);
    }
    out.close();
}

fn write_sets(out: &mut Output, sets: &[ResourceSet]) {
    for set in sets {
        out.open("resource_set")
            .id(&set.id)
            .optional("sequential", (!set.sequential).then_some(false))
            .optional("require-all", set.require_all)
            .optional("ordering", Some(set.ordering).filter(|ordering| *ordering != SetOrdering::Group))
            .optional("action", set.action)
            .optional("role", set.role)
            .optional("score", set.score)
            .optional("kind", set.kind);
        set.resources.iter().for_each(|resource| out.open("resource_ref").attribute("id", resource).close());
        out.close();
    }
}

fn write_lifetime(out: &mut Output, rules: &[Rule]) {
    if !rules.is_empty() {
        out.open("lifetime");
        rules.iter().for_each(|rule| write_rule(out, rule));
        out.close();
    }
}
