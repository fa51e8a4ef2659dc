//! Sets of name/value pairs: cluster properties, meta attributes, agent parameters, node attributes and utilization.

use super::{Rule, Score};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attribute {
    /// Empty if the writer is to choose one. The same holds for the IDs of sets, rules and conditions.
    pub id: String,
    pub name: String,
    pub value: String,
}

impl Attribute {
    pub fn new(name: impl Into<String>, value: impl Into<String>) -> Attribute {
        Attribute { id: String::new(), name: name.into(), value: value.into() }
    }
}

/// One of the sets that an object may have. Sets with higher scores take precedence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttributeSet {
    pub id: String,
    pub score: Option<Score>,
    /// The set applies only while the rule holds.
    pub rule: Option<Rule>,
    pub attributes: Vec<Attribute>,
}

impl AttributeSet {
    /// An unconditional set.
    pub fn of<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> AttributeSet {
        let attributes = pairs.into_iter().map(|(name, value)| Attribute::new(name, value)).collect();
        AttributeSet { attributes, ..AttributeSet::default() }
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.attributes.iter().find(|attribute| attribute.name == name).map(|attribute| attribute.value.as_str())
    }
}

/// The value of `name` in the first unconditional set that has one. Planning must evaluate rules and scores instead.
pub fn first_value<'a>(sets: &'a [AttributeSet], name: &str) -> Option<&'a str> {
    sets.iter().filter(|set| set.rule.is_none()).find_map(|set| set.get(name))
}

/// Gives `name` this value in every set that has it, and makes sure that an unconditional set has it.
pub fn set_value(sets: &mut Vec<AttributeSet>, name: &str, value: &str) {
    for attribute in sets.iter_mut().flat_map(|set| &mut set.attributes).filter(|attribute| attribute.name == name) {
        attribute.value = value.to_string();
    }
    if first_value(sets, name).is_none() {
        match sets.iter_mut().find(|set| set.rule.is_none()) {
            Some(set) => set.attributes.push(Attribute::new(name, value)),
            None => sets.push(AttributeSet::of([(name, value)])),
        }
    }
}
