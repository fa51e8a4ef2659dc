//! Evaluates rules, and the attribute sets that they guard.

use super::nodes::Node;
use crate::model::{
    Agent, AttributeSet, AttributeTest, BooleanOp, Comparison, Condition, DateSpec, DateTest, Keyword, Millis, Rule,
    Timestamp, ValueSource, ValueType,
};
use std::cell::Cell;
use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;

/// Rules nested deeper than this are false. The CIB reader refuses them earlier.
const MAX_DEPTH: usize = 64;

/// The effective values of a list of attribute sets.
pub type Values<'a> = BTreeMap<&'a str, &'a str>;

/// The time of planning. It remembers the earliest later time at which a test of it would give another answer.
pub struct Clock {
    pub now: Timestamp,
    next_change: Cell<Option<Timestamp>>,
}

impl Clock {
    pub fn new(now: Timestamp) -> Clock {
        Clock { now, next_change: Cell::new(None) }
    }

    pub fn has_reached(&self, time: Timestamp) -> bool {
        if time > self.now && self.next_change.get().is_none_or(|next| time < next) {
            self.next_change.set(Some(time));
        }
        time <= self.now
    }

    pub fn has_passed(&self, time: Timestamp) -> bool {
        self.has_reached(Timestamp(time.0.saturating_add(1)))
    }

    pub fn next_change(&self) -> Option<Timestamp> {
        self.next_change.get()
    }

    fn satisfies(&self, test: &DateTest) -> bool {
        match test {
            DateTest::After(time) => self.has_passed(*time),
            DateTest::Before(time) => !self.has_reached(*time),
            DateTest::InRange { start, end, duration } => {
                let end = end.or_else(|| Some(start.as_ref()?.plus(duration.as_ref()?)));
                start.is_none_or(|start| self.has_reached(start)) && end.is_none_or(|end| !self.has_passed(end))
            }
            DateTest::Spec(spec) => self.matches(spec),
        }
    }

    /// The answer holds until the coarsest field that does not match changes or, if all match, the finest one.
    fn matches(&self, spec: &DateSpec) -> bool {
        const DAY: i64 = 86_400;
        let civil = self.now.civil();
        let fields = [
            (spec.years, civil.year, DAY),
            (spec.weekyears, civil.weekyear, DAY),
            (spec.months, civil.month, DAY),
            (spec.weeks, civil.week, DAY),
            (spec.yeardays, civil.yearday, DAY),
            (spec.monthdays, civil.monthday, DAY),
            (spec.weekdays, civil.weekday, DAY),
            (spec.hours, civil.hour, 3600),
            (spec.minutes, civil.minute, 60),
            (spec.seconds, civil.second, 1),
        ];
        let mut present = fields.iter().filter_map(|&(range, value, unit)| Some((range?.contains(value), unit)));
        let mismatch = present.clone().find(|(matches, _)| !matches);
        if let Some((_, unit)) = mismatch.or_else(|| present.next_back()) {
            self.has_reached(Timestamp(self.now.0.saturating_add(unit - self.now.0.rem_euclid(unit))));
        }
        mismatch.is_none()
    }
}

/// What a rule can refer to. A test of something that is absent is false.
#[derive(Clone, Copy)]
pub struct Scope<'s> {
    pub clock: &'s Clock,
    pub node: Option<&'s Node<'s>>,
    pub agent: Option<&'s Agent>,
    pub operation: Option<(&'s str, Millis)>,
    pub parameters: Option<&'s Values<'s>>,
    pub meta: Option<&'s Values<'s>>,
}

impl<'s> Scope<'s> {
    pub fn new(clock: &'s Clock) -> Scope<'s> {
        Scope { clock, node: None, agent: None, operation: None, parameters: None, meta: None }
    }

    pub fn on(self, node: &'s Node<'s>) -> Scope<'s> {
        Scope { node: Some(node), ..self }
    }

    /// Adds the values that `values` lacks. Sets with higher scores come first, and then earlier ones.
    pub fn collect<'a>(&self, sets: impl IntoIterator<Item = &'a AttributeSet>, values: &mut Values<'a>) {
        let mut sets: Vec<_> = sets.into_iter().filter(|set| set.rule.as_ref().is_none_or(|r| self.holds(r))).collect();
        sets.sort_by_key(|set| Reverse(set.score.unwrap_or_default()));
        for attribute in sets.iter().flat_map(|set| &set.attributes) {
            if !attribute.value.eq_ignore_ascii_case("#default") {
                values.entry(&attribute.name).or_insert(&attribute.value);
            }
        }
    }

    pub fn values<'a>(&self, sets: &'a [AttributeSet]) -> Values<'a> {
        let mut values = Values::new();
        self.collect(sets, &mut values);
        values
    }

    /// Whether a constraint with these `lifetime` rules applies.
    pub fn is_alive(&self, lifetime: &[Rule]) -> bool {
        lifetime.is_empty() || lifetime.iter().any(|rule| self.holds(rule))
    }

    pub fn holds(&self, rule: &Rule) -> bool {
        self.holds_at(rule, 0)
    }

    fn holds_at(&self, rule: &Rule, depth: usize) -> bool {
        let holds = |condition: &Condition| match condition {
            Condition::Rule(inner) => depth < MAX_DEPTH && self.holds_at(inner, depth + 1),
            Condition::Attribute(test) => self.passes(test),
            Condition::Date { test, .. } => self.clock.satisfies(test),
            Condition::Resource(test) => self.agent.is_some_and(|agent| {
                test.class.as_ref().is_none_or(|class| class == agent.class.as_str())
                    && (test.provider.is_none() || test.provider == agent.provider)
                    && test.kind.as_ref().is_none_or(|kind| *kind == agent.kind)
            }),
            Condition::Operation(test) => self.operation.is_some_and(|(name, interval)| {
                test.name == name && test.interval.is_none_or(|wanted| wanted == interval)
            }),
        };
        match rule.boolean_op {
            BooleanOp::And => rule.conditions.iter().all(holds),
            BooleanOp::Or => rule.conditions.iter().any(holds),
        }
    }

    fn passes(&self, test: &AttributeTest) -> bool {
        let Some(node) = self.node else { return false };
        let actual = node.attribute(&test.attribute);
        let written = test.value.as_deref();
        let wanted = match test.value_source {
            ValueSource::Literal => written,
            ValueSource::Parameter => written.and_then(|name| self.parameters?.get(name).copied()),
            ValueSource::Meta => written.and_then(|name| self.meta?.get(name).copied()),
        };
        let order = actual.zip(wanted).map(|(actual, wanted)| compare(actual, wanted, test));
        let is_equal = order.map_or(actual == wanted, Ordering::is_eq);
        match test.comparison {
            Comparison::Defined => actual.is_some(),
            Comparison::NotDefined => actual.is_none(),
            Comparison::Equal => is_equal,
            Comparison::NotEqual => !is_equal,
            Comparison::Less => order.is_some_and(Ordering::is_lt),
            Comparison::LessOrEqual => order.is_some_and(Ordering::is_le),
            Comparison::Greater => order.is_some_and(Ordering::is_gt),
            Comparison::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        }
    }
}

/// Values that are not of the test's type compare as strings, ignoring case.
fn compare(left: &str, right: &str, test: &AttributeTest) -> Ordering {
    let value_type = test.value_type.unwrap_or_else(|| match test.comparison {
        Comparison::Equal | Comparison::NotEqual => ValueType::String,
        _ if left.contains('.') || right.contains('.') => ValueType::Number,
        _ => ValueType::Integer,
    });
    let typed = match value_type {
        ValueType::String => None,
        ValueType::Integer => leading_integer(left).zip(leading_integer(right)).map(|(l, r)| l.cmp(&r)),
        ValueType::Number => leading_number(left).zip(leading_number(right)).and_then(|(l, r)| l.partial_cmp(&r)),
        ValueType::Version => Some(version(left).cmp(&version(right))),
    };
    typed.unwrap_or_else(|| {
        left.bytes().map(|b| b.to_ascii_lowercase()).cmp(right.bytes().map(|b| b.to_ascii_lowercase()))
    })
}

/// The integer at the start of the text, if there is one and it fits.
pub fn leading_integer(text: &str) -> Option<i64> {
    let text = text.trim_start();
    let sign = usize::from(text.starts_with(['+', '-']));
    let digits = text.bytes().skip(sign).take_while(u8::is_ascii_digit).count();
    text[..sign + digits].parse().ok()
}

fn leading_number(text: &str) -> Option<f64> {
    let text = text.trim_start();
    let len = text.bytes().take_while(|byte| byte.is_ascii_digit() || b"+-.eE".contains(byte)).count();
    // The candidate may end in an incomplete exponent, as in `5e-`.
    let number: f64 = (len.saturating_sub(2)..=len).rev().find_map(|end| text[..end].parse().ok())?;
    number.is_finite().then_some(number)
}

fn version(text: &str) -> Vec<i64> {
    let mut parts: Vec<i64> = text.split('.').map_while(leading_integer).collect();
    while parts.last() == Some(&0) {
        parts.pop();
    }
    parts
}
