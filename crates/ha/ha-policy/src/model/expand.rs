//! Replaces templates, tags and patterns by the resources that they stand for.

use super::{
    Colocation, ColocationSubject, Condition, Configuration, Location, LocationSubject, Operation, Order, OrderSubject,
    Preference, Primitive, ResourceSet, Role, Rule, RuleScore,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

impl Configuration {
    /// An equivalent configuration without templates and tags, in which each location constraint names one resource.
    ///
    /// A colocation or order that names a tag or template becomes one between two non-sequential sets. Sets that end
    /// up empty are dropped.
    pub fn expanded(&self) -> Cow<'_, Configuration> {
        let is_plain = |location: &Location| matches!(location.subject, LocationSubject::Resource(_));
        if self.templates.is_empty() && self.tags.is_empty() && self.locations.iter().all(is_plain) {
            return Cow::Borrowed(self);
        }
        let aliases = Aliases::new(self);
        let mut expanded = self.clone();
        let templates: BTreeMap<&str, &Primitive> = self.templates.iter().map(|t| (t.id.as_str(), t)).collect();
        for primitive in expanded.resources.iter_mut().flat_map(|resource| resource.primitives_mut()) {
            if let Some(template) = primitive.template.take().and_then(|id| templates.get(id.as_str())) {
                inherit(primitive, template);
            }
        }
        expanded.templates.clear();
        expanded.tags.clear();
        expanded.locations = self.locations.iter().flat_map(|location| aliases.expand_location(location)).collect();
        expanded.colocations.iter_mut().for_each(|colocation| aliases.expand_colocation(colocation));
        expanded.orders.iter_mut().for_each(|order| aliases.expand_order(order));
        Cow::Owned(expanded)
    }

    /// The resources that each tag and template stands for in a constraint.
    pub fn aliases(&self) -> BTreeMap<&str, Vec<&str>> {
        let resources: BTreeSet<&str> = self.resources.iter().flat_map(|resource| resource.ids()).collect();
        let mut aliases: BTreeMap<&str, Vec<&str>> = self.templates.iter().map(|t| (&*t.id, Vec::new())).collect();
        for primitive in self.primitives() {
            if let Some(members) = primitive.template.as_deref().and_then(|template| aliases.get_mut(template)) {
                members.push(&primitive.id);
            }
        }
        for tag in &self.tags {
            aliases.insert(&tag.id, tag.members.iter().map(String::as_str).filter(|m| resources.contains(m)).collect());
        }
        aliases
    }
}

/// The primitive's own sets come first, so they win. Its operations replace those with the same task and role.
fn inherit(primitive: &mut Primitive, template: &Primitive) {
    primitive.meta.extend_from_slice(&template.meta);
    primitive.parameters.extend_from_slice(&template.parameters);
    primitive.utilization.extend_from_slice(&template.utilization);
    let key = |op: &Operation| (op.task.clone(), op.role.filter(|role| matches!(role, Role::Promoted | Role::Stopped)));
    let own: BTreeSet<_> = primitive.operations.iter().map(key).collect();
    primitive.operations.extend(template.operations.iter().filter(|op| !own.contains(&key(op))).cloned());
}

struct Aliases<'a>(BTreeMap<&'a str, Vec<&'a str>>);

impl<'a> Aliases<'a> {
    fn new(configuration: &'a Configuration) -> Self {
        Aliases(configuration.aliases())
    }

    fn has_any(&self, names: [&str; 2]) -> bool {
        names.iter().any(|name| self.0.contains_key(name))
    }

    fn resources(&self, name: &str) -> Vec<String> {
        match self.0.get(name) {
            Some(members) => members.iter().map(|member| member.to_string()).collect(),
            None => vec![name.to_string()],
        }
    }

    fn expand_sets(&self, sets: &mut Vec<ResourceSet>) {
        for set in sets.iter_mut() {
            set.resources = set.resources.iter().flat_map(|name| self.resources(name)).collect();
        }
        sets.retain(|set| !set.resources.is_empty());
    }

    fn expand_location(&self, location: &Location) -> Vec<Location> {
        let single = |resource: String, role: Option<Role>| Location {
            id: location.id.clone(),
            subject: LocationSubject::Resource(resource),
            role,
            preference: location.preference.clone(),
            discovery: location.discovery,
            lifetime: location.lifetime.clone(),
        };
        match &location.subject {
            LocationSubject::Resource(name) => {
                self.resources(name).into_iter().map(|resource| single(resource, location.role)).collect()
            }
            LocationSubject::Sets(sets) => {
                let names = sets.iter().flat_map(|set| set.resources.iter().map(|name| (name, set.role)));
                names.flat_map(|(name, role)| self.resources(name).into_iter().map(move |r| single(r, role))).collect()
            }
            LocationSubject::Pattern { matches, .. } => {
                let mut locations = Vec::new();
                for found in matches {
                    let mut location = single(found.resource.clone(), location.role);
                    if let Preference::Rules(rules) = &mut location.preference {
                        rules.iter_mut().for_each(|rule| insert_captures(rule, &found.captures));
                    }
                    locations.push(location);
                }
                locations
            }
        }
    }

    fn expand_colocation(&self, colocation: &mut Colocation) {
        if let ColocationSubject::Pair { dependent, dependent_role, primary, primary_role, .. } = &colocation.subject
            && self.has_any([dependent, primary])
        {
            let set = |name: &String, role: &Option<Role>| ResourceSet { role: *role, ..unordered_set(name) };
            colocation.subject =
                ColocationSubject::Sets(vec![set(dependent, dependent_role), set(primary, primary_role)]);
        }
        if let ColocationSubject::Sets(sets) = &mut colocation.subject {
            self.expand_sets(sets);
        }
    }

    fn expand_order(&self, order: &mut Order) {
        if let OrderSubject::Pair { first, first_action, then, then_action } = &order.subject
            && self.has_any([first, then])
        {
            let set = |name: &String, action| ResourceSet { action: Some(action), ..unordered_set(name) };
            order.subject = OrderSubject::Sets(vec![set(first, *first_action), set(then, *then_action)]);
        }
        if let OrderSubject::Sets(sets) = &mut order.subject {
            self.expand_sets(sets);
        }
    }
}

fn unordered_set(name: &str) -> ResourceSet {
    ResourceSet { sequential: false, ..ResourceSet::new(name, vec![name.to_string()]) }
}

fn insert_captures(rule: &mut Rule, captures: &[String]) {
    let insert = |name: &mut String| {
        let mut parts = name.split('%');
        let mut result = parts.next().unwrap_or_default().to_string();
        for part in parts {
            match part.chars().next().and_then(|c| c.to_digit(10)).and_then(|index| captures.get(index as usize)) {
                Some(capture) => result.extend([capture, &part[1..]]),
                None => result.extend(["%", part]),
            }
        }
        *name = result;
    };
    if let Some(RuleScore::Attribute(name)) = &mut rule.score {
        insert(name);
    }
    for condition in &mut rule.conditions {
        match condition {
            Condition::Rule(nested) => insert_captures(nested, captures),
            Condition::Attribute(test) => insert(&mut test.attribute),
            Condition::Date { .. } | Condition::Resource(_) | Condition::Operation(_) => {}
        }
    }
}
