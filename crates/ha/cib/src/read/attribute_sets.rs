//! Reads attribute sets, and gives known options their current names and standard values.

use super::context::{Context, Schema, children};
use super::rules;
use crate::diagnostic::{Result, Severity, closest, excerpt};
use crate::options::{FAILURE_STICKINESS, Known, OBSOLETE, Scope, Type, is_spelling_of};
use crate::xml::Element;
use ha_policy::model::value::parse_bool;
use ha_policy::model::{Attribute, AttributeSet, Score};

/// Options that Heartbeat takes from a primitive's parameters. For groups and clones it takes all of them.
const PRIMITIVE_OPTIONS_AMONG_PARAMETERS: [&str; 8] = [
    "target-role",
    "is-managed",
    "priority",
    "resource-stickiness",
    FAILURE_STICKINESS,
    "multiple-active",
    "restart-type",
    "allow-migrate",
];

/// A set whose pairs have not been interpreted.
struct RawSet<'t> {
    /// Everything but the pairs.
    head: AttributeSet,
    pairs: Vec<Pair<'t>>,
    /// The pairs were inside `<attributes>`.
    is_heartbeat: bool,
}

struct Pair<'t> {
    element: &'t Element<'t>,
    id: String,
    name: &'t str,
    value: &'t str,
}

/// Reads the children of `parent` that are named `name`.
pub fn read<'t>(
    context: &mut Context<'t>,
    parent: &'t Element<'t>,
    name: &'static str,
    scope: Scope,
) -> Result<Vec<AttributeSet>> {
    let raw = read_raw(context, parent, name)?;
    interpret(context, raw, scope)
}

/// Reads the meta attributes and the parameters of a resource or an operation.
///
/// Heartbeat also takes options from the element's own attributes, of which `inline` lists the possible ones, and from
/// its parameters. Both become meta attributes.
pub fn read_meta_and_parameters<'t>(
    context: &mut Context<'t>,
    parent: &'t Element<'t>,
    scope: Scope,
    inline: &[&'static str],
) -> Result<(Vec<AttributeSet>, Vec<AttributeSet>)> {
    let mut meta = read_raw(context, parent, "meta_attributes")?;
    let mut parameters = read_raw(context, parent, "instance_attributes")?;
    let is_option = |pair: &Pair| match parent.name {
        "primitive" | "template" => PRIMITIVE_OPTIONS_AMONG_PARAMETERS.iter().any(|o| is_spelling_of(pair.name, o)),
        _ => scope.find(pair.name).is_some(),
    };
    parameters.retain_mut(|set| {
        // Until schema 3, an operation's options could be parameters, too.
        let is_old_operation = scope == Scope::Operation && matches!(context.schema, Schema::Major(1 | 2));
        if !set.is_heartbeat && !is_old_operation {
            // Many agents have a parameter named `priority`.
            for pair in set.pairs.iter().filter(|pair| pair.name != "priority" && is_option(pair)) {
                let cause = format!("`{}` is passed to the agent here, and the cluster ignores it", pair.name);
                context.findings.add(Severity::Note, pair.element.problem(cause, "move it to <meta_attributes>"));
            }
            return true;
        }
        let pairs: Vec<Pair> = set.pairs.extract_if(.., |pair| is_option(pair)).collect();
        if pairs.is_empty() {
            return true;
        }
        let id = if set.pairs.is_empty() { set.head.id.clone() } else { String::new() };
        meta.push(RawSet { head: AttributeSet { id, ..set.head.clone() }, pairs, is_heartbeat: true });
        !set.pairs.is_empty()
    });
    let inline_pair =
        |name: &&'static str| Some(Pair { element: parent, id: String::new(), name, value: parent.get(name)? });
    let pairs: Vec<Pair> = inline.iter().filter_map(inline_pair).collect();
    if !pairs.is_empty() {
        meta.push(RawSet { head: AttributeSet::default(), pairs, is_heartbeat: true });
    }
    Ok((interpret(context, meta, scope)?, interpret(context, parameters, Scope::Opaque)?))
}

/// Reads `<utilization>`, whose values must be integers.
pub fn read_utilization<'t>(context: &mut Context<'t>, parent: &'t Element<'t>) -> Result<Vec<AttributeSet>> {
    let raw = read_raw(context, parent, "utilization")?;
    for pair in raw.iter().flat_map(|set| &set.pairs).filter(|pair| pair.value.trim().parse::<i64>().is_err()) {
        let problem = pair.element.invalid(&excerpt(pair.name), pair.value, "use a whole number without a unit");
        context.findings.add(Severity::Error, problem);
    }
    interpret(context, raw, Scope::Opaque)
}

/// Reads a node's attributes. Rules may compare any of them, so they keep their spelling.
pub fn read_node_attributes<'t>(context: &mut Context<'t>, node: &'t Element<'t>) -> Result<Vec<AttributeSet>> {
    let raw = read_raw(context, node, "instance_attributes")?;
    for pair in raw.iter().flat_map(|set| &set.pairs) {
        if matches!(pair.name, "standby" | "maintenance" | "spare") && parse_bool(pair.value).is_none() {
            context.findings.add(Severity::Error, pair.element.invalid(pair.name, pair.value, crate::xml::A_BOOLEAN));
        }
    }
    interpret(context, raw, Scope::Opaque)
}

fn read_raw<'t>(context: &mut Context<'t>, parent: &'t Element<'t>, name: &'static str) -> Result<Vec<RawSet<'t>>> {
    let mut sets = Vec::new();
    for element in children(parent, name) {
        let element = context.resolve(element)?;
        context.check(element, &["score"], &["nvpair", "rule", "attributes"])?;
        let rule = rules::read_any_of(context, element)?;
        let head = AttributeSet { id: element.id(), score: element.score()?, rule, attributes: Vec::new() };
        let mut set = RawSet { head, pairs: Vec::new(), is_heartbeat: false };
        for child in &element.children {
            if child.name == "attributes" {
                context.check(child, &[], &["nvpair"])?;
                set.is_heartbeat = true;
                for pair in &child.children {
                    set.pairs.extend(read_pair(context, pair)?);
                }
            } else if child.name == "nvpair" {
                set.pairs.extend(read_pair(context, child)?);
            }
        }
        sets.push(set);
    }
    Ok(sets)
}

/// A pair without a value, or with the value `#default`, sets nothing.
fn read_pair<'t>(context: &mut Context<'t>, element: &'t Element<'t>) -> Result<Option<Pair<'t>>> {
    context.check(element, &["name", "value", "id-ref"], &[])?;
    let target = context.resolve(element)?;
    let name = element.get("name").or(target.get("name")).ok_or_else(|| element.missing("name"))?;
    let value = target.get("value").filter(|value| !value.eq_ignore_ascii_case("#default"));
    Ok(value.map(|value| Pair { element, id: element.id(), name, value }))
}

fn interpret(context: &mut Context, raw: Vec<RawSet>, scope: Scope) -> Result<Vec<AttributeSet>> {
    let has_pair = |name| raw.iter().flat_map(|set| &set.pairs).any(|pair| pair.name == name);
    let spelled_exactly: Vec<&str> = scope.options().iter().map(|known| known.name).filter(|n| has_pair(*n)).collect();
    let mut sets = Vec::with_capacity(raw.len());
    for RawSet { head: mut set, pairs, is_heartbeat } in raw {
        for pair in pairs {
            let (name, value) = match scope.find(pair.name) {
                None if scope == Scope::Cluster && OBSOLETE.iter().any(|o| is_spelling_of(pair.name, o)) => continue,
                None => {
                    note_misspelling(context, &pair, scope);
                    (pair.name, pair.value.to_string())
                }
                Some(known) if pair.name != known.name && spelled_exactly.contains(&known.name) && !is_heartbeat => {
                    let cause = format!("`{}` is ignored, because `{}` is set, too", excerpt(pair.name), known.name);
                    context.findings.add(Severity::Note, pair.element.problem(cause, "remove one of them"));
                    continue;
                }
                Some(known) => match option_value(context, &pair, known)? {
                    Some(value) if known.name == FAILURE_STICKINESS => ("migration-threshold", value),
                    Some(value) => (known.name, value),
                    None => continue,
                },
            };
            set.attributes.push(Attribute { id: pair.id, name: name.to_string(), value });
        }
        sets.push(set);
    }
    Ok(sets)
}

/// Agents and tools keep their own data among the options, so an unknown name is not an error.
fn note_misspelling(context: &mut Context, pair: &Pair, scope: Scope) {
    if let Some(known) = Scope::Resource.find(pair.name).filter(|_| scope == Scope::Cluster) {
        let cause = format!("`{}` is an option of resources and has no effect as a cluster property", known.name);
        let remedy = match known.name {
            "maintenance" => "did you mean `maintenance-mode`?",
            _ => "move it to <rsc_defaults>",
        };
        context.findings.add(Severity::Note, pair.element.problem(cause, remedy));
    } else if let Some(name) = closest(pair.name, scope.options().iter().map(|known| known.name)) {
        let cause = format!("the option `{}` is unknown and has no effect", excerpt(pair.name));
        context.findings.add(Severity::Note, pair.element.problem(cause, format!("did you mean `{name}`?")));
    }
}

/// The standard spelling of the value, or `None` if the option keeps its default.
fn option_value(context: &mut Context, pair: &Pair, known: &Known) -> Result<Option<String>> {
    let value = pair.value.trim();
    let normalized = match (known.kind, known.kind.normalize(value)) {
        _ if value.is_empty() => return Ok(None),
        (Type::Unsupported(_), _) if parse_bool(value) == Some(false) => return Ok(None),
        (Type::Unsupported(feature), _) => {
            return Err(pair.element.unsupported(feature, &format!("remove `{}`", known.name)));
        }
        (_, Ok(normalized)) => normalized,
        (_, Err(_)) if value.eq_ignore_ascii_case("default") => return Ok(None),
        (kind, Err(remedy)) => {
            context.findings.add(Severity::Error, pair.element.invalid(known.name, value, remedy));
            return Ok(matches!(kind, Type::Score).then(|| Score::parse_lossy(value).to_string()));
        }
    };
    if !known.name.ends_with(FAILURE_STICKINESS) {
        return Ok(Some(normalized));
    }
    match normalized.as_str() {
        "0" => Ok(None),
        "-INFINITY" => Ok(Some("1".to_string())),
        _ => {
            let feature = format!("values of {} other than 0 and -INFINITY", known.name);
            let remedy = "set migration-threshold to the number of failures after which a resource is to move";
            let problem = pair.element.unsupported(&feature, remedy);
            // Only Heartbeat acts on the option. Files that were upgraded to Pacemaker may still carry it.
            if context.schema == Schema::Unnamed {
                return Err(problem);
            }
            context.findings.add(Severity::Error, problem);
            Ok(None)
        }
    }
}

/// Removes the named pairs from `sets`, and returns them under their new names in sets with the same conditions.
pub fn extract(sets: &mut [AttributeSet], names: &[(&str, &str)]) -> Vec<AttributeSet> {
    let new_name = |attribute: &Attribute| names.iter().find(|(old, _)| *old == attribute.name).map(|(_, new)| *new);
    let mut extracted = Vec::new();
    for set in sets {
        let moved = set.attributes.extract_if(.., |attribute| new_name(attribute).is_some());
        let attributes: Vec<_> = moved.filter_map(|old| Some(Attribute::new(new_name(&old)?, old.value))).collect();
        if !attributes.is_empty() {
            extracted.push(AttributeSet { id: String::new(), score: set.score, rule: set.rule.clone(), attributes });
        }
    }
    extracted
}
