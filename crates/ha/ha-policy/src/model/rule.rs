//! Rules: conditions on node attributes, the date, the resource agent and the operation.

use super::keyword::keywords;
use super::{CalendarDuration, Millis, Role, Score, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub id: String,
    pub boolean_op: BooleanOp,
    /// Only the outermost rule of a location constraint uses the score and the role.
    pub score: Option<RuleScore>,
    pub role: Option<Role>,
    pub conditions: Vec<Condition>,
}

keywords! {
    #[derive(Default)]
    BooleanOp {
        #[default]
        And = "and",
        Or = "or",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RuleScore {
    Fixed(Score),
    /// The name of the node attribute that holds the score.
    Attribute(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    Rule(Rule),
    Attribute(AttributeTest),
    Date { id: String, test: DateTest },
    Resource(ResourceTest),
    Operation(OperationTest),
}

/// Compares a node attribute, such as `#uname`, with a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttributeTest {
    pub id: String,
    pub attribute: String,
    pub comparison: Comparison,
    pub value: Option<String>,
    /// Without a type, `eq` and `ne` compare strings and the other comparisons compare numbers.
    pub value_type: Option<ValueType>,
    pub value_source: ValueSource,
}

keywords! {
    Comparison {
        Less = "lt",
        Greater = "gt",
        LessOrEqual = "lte",
        GreaterOrEqual = "gte",
        Equal = "eq",
        NotEqual = "ne",
        Defined = "defined",
        NotDefined = "not_defined",
    }
}

keywords! {
    ValueType {
        String = "string",
        Integer = "integer",
        Number = "number",
        Version = "version",
    }
}

keywords! {
    /// Whether a test's value is meant literally, or names a parameter or meta attribute of the resource.
    #[derive(Default)]
    ValueSource {
        #[default]
        Literal = "literal",
        Parameter = "param",
        Meta = "meta",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DateTest {
    After(Timestamp),
    Before(Timestamp),
    /// Both ends are included. `duration` counts from `start`, and only if `end` is absent.
    InRange {
        start: Option<Timestamp>,
        end: Option<Timestamp>,
        duration: Option<CalendarDuration>,
    },
    Spec(Box<DateSpec>),
}

/// A recurring period: every field that is present must contain the corresponding field of [`super::Civil`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DateSpec {
    pub years: Option<DateRange>,
    pub months: Option<DateRange>,
    pub monthdays: Option<DateRange>,
    pub hours: Option<DateRange>,
    pub minutes: Option<DateRange>,
    pub seconds: Option<DateRange>,
    pub yeardays: Option<DateRange>,
    pub weekyears: Option<DateRange>,
    pub weeks: Option<DateRange>,
    pub weekdays: Option<DateRange>,
}

/// Both ends are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DateRange {
    pub low: u32,
    pub high: u32,
}

impl DateRange {
    pub fn contains(self, value: i64) -> bool {
        (i64::from(self.low)..=i64::from(self.high)).contains(&value)
    }
}

/// Selects resources by their agent. An absent field matches any agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceTest {
    pub id: String,
    pub class: Option<String>,
    pub provider: Option<String>,
    pub kind: Option<String>,
}

/// Selects operations in the operation defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationTest {
    pub id: String,
    pub name: String,
    pub interval: Option<Millis>,
}
