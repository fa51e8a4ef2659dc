//! Reads location, colocation and order constraints, and checks what they refer to.

use super::context::{Context, Schema, children};
use super::rules;
use crate::diagnostic::{Problem, Result, Severity, closest, excerpt};
use crate::pattern::match_resources;
use crate::xml::Element;
use ha_policy::model::{
    Colocation, ColocationSubject, Configuration, Location, LocationSubject, Order, OrderAction, OrderKind,
    OrderSubject, Preference, ResourceSet, Rule, Score,
};
use std::collections::{BTreeMap, HashSet};

#[derive(Default)]
pub struct Constraints {
    pub locations: Vec<Location>,
    pub colocations: Vec<Colocation>,
    pub orders: Vec<Order>,
}

struct ConstraintReader<'c, 't> {
    context: &'c mut Context<'t>,
    configuration: &'c Configuration,
    resources: HashSet<&'c str>,
    aliases: BTreeMap<&'c str, Vec<&'c str>>,
    /// Why the current constraint must be left out, although the schema accepts it.
    defect: Option<Problem>,
}

/// `configuration` must already have its nodes, resources and tags.
pub fn read<'t>(
    context: &mut Context<'t>,
    section: &'t Element<'t>,
    configuration: &Configuration,
) -> Result<Constraints> {
    if let Some(ticket) = children(section, "rsc_ticket").next() {
        return Err(ticket.unsupported("tickets", "remove the constraint, and use a location rule to choose a site"));
    }
    context.check(section, &[], &["rsc_location", "rsc_colocation", "rsc_order"])?;
    let resources = configuration.resources.iter().flat_map(|resource| resource.ids()).collect();
    let aliases = configuration.aliases();
    let mut reader = ConstraintReader { context, configuration, resources, aliases, defect: None };
    let mut all = Constraints::default();
    for element in &section.children {
        element.require("id")?;
        match element.name {
            "rsc_location" => {
                let location = reader.location(element)?;
                all.locations.extend(reader.unless_defective(location));
            }
            "rsc_colocation" => {
                let colocations = reader.colocation(element)?;
                all.colocations.extend(reader.unless_defective(colocations).into_iter().flatten());
            }
            _ => {
                let order = reader.order(element)?;
                all.orders.extend(reader.unless_defective(order));
            }
        }
    }
    Ok(all)
}

impl<'t> ConstraintReader<'_, 't> {
    fn unless_defective<T>(&mut self, constraint: T) -> Option<T> {
        let Some(problem) = self.defect.take() else { return Some(constraint) };
        self.context.findings.add(Severity::Error, problem);
        None
    }

    /// The resource, tag or template that `attribute` names.
    fn reference(&mut self, element: &Element, attribute: &str) -> Result<String> {
        let name = element.require(attribute)?;
        // Early Heartbeat releases name a group's member `group:member`.
        let short = name.rsplit_once(':').filter(|_| self.context.schema == Schema::Unnamed).map_or(name, |n| n.1);
        if self.resources.contains(short) || self.aliases.contains_key(short) {
            return Ok(short.to_string());
        }
        let is_fatal = !self.context.has_id(name) && self.context.schema != Schema::Unchecked;
        let is_reported = is_fatal || (self.defect.is_none() && !self.context.findings.is_full(Severity::Error));
        let remedy = match is_reported.then(|| closest(name, self.resources.iter().copied())).flatten() {
            Some(resource) => format!("did you mean `{resource}`?"),
            None => "add the resource or remove the constraint".to_string(),
        };
        let problem = element.problem(format!("there is no resource, tag or template `{}`", excerpt(name)), remedy);
        if is_fatal {
            return Err(problem);
        }
        self.defect.get_or_insert(problem);
        Ok(name.to_string())
    }

    fn pair(&mut self, element: &Element, attributes: [&str; 2]) -> Result<(String, String)> {
        let (a, b) = (self.reference(element, attributes[0])?, self.reference(element, attributes[1])?);
        if element.name == "rsc_colocation" && [&a, &b].iter().all(|name| self.aliases.contains_key(name.as_str())) {
            self.defect = Some(element.problem("two tags or templates cannot be colocated", "use resource sets"));
        }
        Ok((a, b))
    }

    /// `None` if the constraint has no sets. Otherwise it must not have any of the attributes that sets replace.
    fn sets(&mut self, parent: &'t Element<'t>, replaced: &[&str]) -> Result<Option<Vec<ResourceSet>>> {
        let mut sets = Vec::new();
        for element in children(parent, "resource_set") {
            if let Some(name) = replaced.iter().find(|name| parent.get(name).is_some()) {
                return Err(parent.problem(format!("`{name}` and <resource_set> exclude each other"), "remove one"));
            }
            let element = self.context.resolve(element)?;
            let options = ["sequential", "require-all", "ordering", "action", "role", "score", "kind"];
            self.context.check(element, &options, &["resource_ref"])?;
            if element.children.is_empty() {
                return Err(element.problem("the set is empty", "add a <resource_ref>"));
            }
            let kind = element.keyword("kind")?;
            sets.push(ResourceSet {
                id: element.id(),
                resources: element.children.iter().map(|member| self.reference(member, "id")).collect::<Result<_>>()?,
                sequential: element.boolean("sequential")?.unwrap_or(true),
                require_all: element.boolean("require-all")?,
                ordering: element.keyword("ordering")?.unwrap_or_default(),
                action: element.keyword("action")?,
                role: element.keyword("role")?,
                score: element.score()?.filter(|_| kind.is_none()),
                kind,
            });
        }
        Ok(Some(sets).filter(|sets| !sets.is_empty()))
    }

    fn lifetime(&mut self, constraint: &'t Element<'t>) -> Result<Vec<Rule>> {
        let mut all = Vec::new();
        for element in children(constraint, "lifetime") {
            self.context.check(element, &[], &["rule"])?;
            all.extend(rules::read_all(self.context, element)?);
        }
        Ok(all)
    }

    fn location(&mut self, element: &'t Element<'t>) -> Result<Location> {
        let attributes = ["rsc", "rsc-pattern", "role", "node", "score", "resource-discovery"];
        self.context.check(element, &attributes, &["rule", "resource_set", "lifetime"])?;
        let size = |reader: &Self, name: &String| reader.aliases.get(name.as_str()).map_or(1, Vec::len);
        let (subject, copies) = if let Some(sets) = self.sets(element, &attributes[..3])? {
            let copies = sets.iter().flat_map(|set| &set.resources).map(|name| size(self, name)).sum();
            (LocationSubject::Sets(sets), copies)
        } else if let (Some(pattern), None) = (element.string("rsc-pattern"), element.get("rsc")) {
            self.context.count_pattern(element)?;
            let matches = match_resources(&pattern, &self.configuration.resources).unwrap_or_else(|cause| {
                self.defect = Some(element.invalid("rsc-pattern", &pattern, format!("correct it: {cause}")));
                Vec::new()
            });
            let copies = matches.len();
            (LocationSubject::Pattern { pattern, matches }, copies)
        } else {
            let name = self.reference(element, "rsc")?;
            let copies = size(self, &name);
            (LocationSubject::Resource(name), copies)
        };
        if copies > 1 {
            for rule in element.children.iter().filter(|child| child.name != "resource_set") {
                let rule = self.context.resolve(rule)?;
                self.context.charge(element, rule, copies - 1)?;
            }
        }
        Ok(Location {
            id: element.id(),
            subject,
            role: element.keyword("role")?,
            preference: self.preference(element)?,
            discovery: element.keyword("resource-discovery")?,
            lifetime: self.lifetime(element)?,
        })
    }

    fn preference(&mut self, element: &'t Element<'t>) -> Result<Preference> {
        let rules = rules::read_all(self.context, element)?;
        let Some(name) = element.get("node") else {
            if rules.is_empty() {
                return Err(element.problem("the constraint selects no node", "add `node` and `score`, or a <rule>"));
            }
            for (rule, _) in children(element, "rule").zip(&rules).filter(|(_, rule)| rule.score.is_none()) {
                self.context.findings.add(Severity::Note, rule.problem("the rule has no score", "add score=\"...\""));
            }
            return Ok(Preference::Rules(rules));
        };
        if !rules.is_empty() {
            return Err(element.problem("`node` and <rule> exclude each other", "remove one"));
        }
        let nodes = &self.configuration.nodes;
        let node = nodes.iter().find(|node| node.name.eq_ignore_ascii_case(name));
        if node.is_none() && !nodes.is_empty() {
            let cause = format!("there is no node `{}`, so the constraint has no effect", excerpt(name));
            self.context.findings.add(Severity::Note, element.problem(cause, "correct the name or add the node"));
        }
        let score = element.score()?.ok_or_else(|| element.missing("score"))?;
        Ok(Preference::Node { node: node.map_or(name, |node| &node.name).to_string(), score })
    }

    /// Returns two constraints for a symmetrical colocation of Heartbeat.
    fn colocation(&mut self, element: &'t Element<'t>) -> Result<Vec<Colocation>> {
        refuse_instances(element, ["rsc-instance", "with-rsc-instance"])?;
        if element.get("score-attribute").or(element.get("score-attribute-mangle")).is_some() {
            return Err(element.unsupported("colocation scores from node attributes", "use `score`"));
        }
        let is_heartbeat = element.get("from").is_some();
        let names = match is_heartbeat {
            true => ["from", "to", "from-role", "to-role"],
            false => ["rsc", "with-rsc", "rsc-role", "with-rsc-role"],
        };
        let extra = if is_heartbeat { "symmetrical" } else { "influence" };
        let attributes = [&names[..], &["node-attribute", "score", extra]].concat();
        self.context.check(element, &attributes, &["resource_set", "lifetime"])?;
        let score = element.score()?;
        let sets = self.sets(element, &attributes[..5])?;
        if score.is_none() && sets.iter().flatten().all(|set| set.score.is_none()) {
            let problem = element.problem("without a score, the constraint has no effect", "add score=\"INFINITY\"");
            self.context.findings.add(Severity::Note, problem);
        }
        let mut subjects = Vec::from_iter(sets.map(ColocationSubject::Sets));
        if subjects.is_empty() {
            let (a, b) = self.pair(element, [names[0], names[1]])?;
            let (a, b) = ((a, element.keyword(names[2])?), (b, element.keyword(names[3])?));
            let pair = |(dependent, dependent_role), (primary, primary_role)| {
                let node_attribute = element.string("node-attribute");
                ColocationSubject::Pair { dependent, dependent_role, primary, primary_role, node_attribute }
            };
            subjects.push(pair(a.clone(), b.clone()));
            if is_heartbeat && element.boolean("symmetrical")? == Some(true) {
                subjects.push(pair(b, a));
            }
        }
        let influence = self.context.tolerate(element.boolean("influence"));
        let (score, lifetime) = (score.unwrap_or_default(), self.lifetime(element)?);
        let ids = [element.id(), element.id() + "-reverse"];
        let colocation = |(id, subject)| Colocation { id, score, subject, influence, lifetime: lifetime.clone() };
        Ok(ids.into_iter().zip(subjects).map(colocation).collect())
    }

    fn order(&mut self, element: &'t Element<'t>) -> Result<Order> {
        refuse_instances(element, ["first-instance", "then-instance"])?;
        let is_heartbeat = element.get("from").is_some();
        let names: &[&str] = match is_heartbeat {
            true => &["from", "to", "action", "to-action", "type"],
            false => &["first", "then", "first-action", "then-action"],
        };
        let attributes = [names, &["kind", "score", "symmetrical", "require-all"]].concat();
        self.context.check(element, &attributes, &["resource_set", "lifetime"])?;
        let mut symmetrical = element.boolean("symmetrical")?;
        let subject = match self.sets(element, names)? {
            Some(sets) => OrderSubject::Sets(sets),
            None => {
                let (a, b) = self.pair(element, [names[0], names[1]])?;
                let action: Option<OrderAction> = element.keyword(names[2])?;
                let mut steps = [(a, action), (b, element.keyword(names[3])?.or(action))];
                if is_heartbeat {
                    match element.get("type").unwrap_or("after") {
                        "before" => {}
                        "after" => steps.reverse(),
                        other => return Err(element.invalid("type", other, "use before or after")),
                    }
                    // A file that names the action writes the order of the stops as a constraint of its own.
                    symmetrical = symmetrical.or(action.map(|_| false));
                }
                let [(first, first_action), (then, then_action)] = steps.map(|(id, a)| (id, a.unwrap_or_default()));
                OrderSubject::Pair { first, first_action, then, then_action }
            }
        };
        let by_score = if element.score()? == Some(Score::ZERO) { OrderKind::Optional } else { OrderKind::Mandatory };
        Ok(Order {
            id: element.id(),
            kind: element.keyword("kind")?.unwrap_or(by_score),
            symmetrical,
            require_all: element.boolean("require-all")?,
            subject,
            lifetime: self.lifetime(element)?,
        })
    }
}

fn refuse_instances(element: &Element, attributes: [&str; 2]) -> Result<()> {
    match attributes.iter().find(|name| element.get(name).is_some()) {
        Some(name) => Err(element.unsupported("constraints on single clone instances", &format!("remove `{name}`"))),
        None => Ok(()),
    }
}
