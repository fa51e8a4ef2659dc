//! Evaluates the regular expressions of a configuration, so that the planner needs no regex engine.

use ha_policy::model::{Configuration, FencingTarget, PatternMatch, Resource};
use regex_lite::{Regex, RegexBuilder};

pub(crate) fn compile(pattern: &str) -> Result<Regex, String> {
    RegexBuilder::new(pattern).size_limit(1 << 14).build().map_err(|error| error.to_string())
}

/// The top-level resources that an `rsc-pattern` selects. A leading `!` selects those that do not match.
pub(crate) fn match_resources(pattern: &str, resources: &[Resource]) -> Result<Vec<PatternMatch>, String> {
    let negated = pattern.strip_prefix('!');
    let regex = compile(negated.unwrap_or(pattern))?;
    let select = |id: &str| {
        let captures = match (regex.captures(id), negated) {
            (Some(found), None) => found.iter().take(10).map(|group| group.map_or("", |m| m.as_str()).into()).collect(),
            (None, Some(_)) => Vec::new(),
            _ => return None,
        };
        Some(PatternMatch { resource: id.to_string(), captures })
    };
    Ok(resources.iter().filter_map(|resource| select(resource.id())).collect())
}

/// Updates the nodes that each `target-pattern` matches. Call it after adding nodes to a configuration.
pub fn match_fencing_patterns(configuration: &mut Configuration) {
    for level in &mut configuration.fencing_levels {
        if let FencingTarget::Pattern { pattern, nodes } = &mut level.target
            && let Ok(regex) = compile(pattern)
        {
            *nodes = configuration.nodes.iter().map(|node| &node.name).filter(|n| regex.is_match(n)).cloned().collect();
        }
    }
}
