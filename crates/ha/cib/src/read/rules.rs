//! Reads rules and their conditions.

use super::context::{Context, children};
use crate::diagnostic::{Result, Severity};
use crate::limits::MAX_DEPTH;
use crate::xml::Element;
use ha_policy::model::{
    AttributeTest, BooleanOp, CalendarDuration, Comparison, Condition, DateRange, DateSpec, DateTest, OperationTest,
    ResourceTest, Rule, RuleScore, Timestamp,
};

const CONDITIONS: [&str; 5] = ["expression", "date_expression", "rule", "rsc_expression", "op_expression"];
/// The elements around the outermost rule and inside the innermost one, when the writer has copied every `id-ref`.
const SURROUNDING_DEPTH: usize = 12;
const NEVER: DateTest = DateTest::Before(Timestamp(0));
const ALWAYS: DateTest = DateTest::After(Timestamp(0));

/// Reads the `<rule>` children of `parent`.
pub fn read_all<'t>(context: &mut Context<'t>, parent: &'t Element<'t>) -> Result<Vec<Rule>> {
    children(parent, "rule").map(|element| read_rule(context, element, 1)).collect()
}

/// Heartbeat allows several rules in an attribute set, which applies if any of them holds.
pub fn read_any_of<'t>(context: &mut Context<'t>, parent: &'t Element<'t>) -> Result<Option<Rule>> {
    if children(parent, "rule").count() <= 1 {
        return Ok(read_all(context, parent)?.pop());
    }
    let nested = children(parent, "rule").map(|element| read_rule(context, element, 2).map(Condition::Rule));
    Ok(Some(Rule { boolean_op: BooleanOp::Or, conditions: nested.collect::<Result<_>>()?, ..Rule::default() }))
}

fn read_rule<'t>(context: &mut Context<'t>, element: &'t Element<'t>, depth: usize) -> Result<Rule> {
    if depth > MAX_DEPTH - SURROUNDING_DEPTH {
        let cause = format!("rules are nested more than {} deep", MAX_DEPTH - SURROUNDING_DEPTH);
        return Err(element.problem(cause, "flatten them, and check that no rule refers to itself"));
    }
    let element = context.resolve(element)?;
    context.check(element, &["score", "score-attribute", "boolean-op", "role"], &CONDITIONS)?;
    let mut rule = Rule {
        id: element.id(),
        boolean_op: element.keyword("boolean-op")?.unwrap_or_default(),
        score: element.score()?.map(RuleScore::Fixed).or(element.string("score-attribute").map(RuleScore::Attribute)),
        role: context.tolerate(element.keyword("role")),
        conditions: Vec::new(),
    };
    for child in &element.children {
        rule.conditions.push(match child.name {
            "rule" => Condition::Rule(read_rule(context, child, depth + 1)?),
            "expression" => Condition::Attribute(read_attribute_test(context, child)?),
            "date_expression" => Condition::Date { id: child.id(), test: read_date_test(context, child)? },
            "rsc_expression" => {
                context.check(child, &["class", "provider", "type"], &[])?;
                let [class, provider, kind] = ["class", "provider", "type"].map(|name| child.string(name));
                Condition::Resource(ResourceTest { id: child.id(), class, provider, kind })
            }
            _ => {
                context.check(child, &["name", "interval"], &[])?;
                let interval = context.tolerate(child.duration("interval"));
                Condition::Operation(OperationTest { id: child.id(), name: child.require("name")?.into(), interval })
            }
        });
    }
    // Heartbeat allows a rule without conditions, but the current schema does not.
    if rule.conditions.is_empty() {
        let test = if rule.boolean_op == BooleanOp::And { ALWAYS } else { NEVER };
        rule.conditions.push(Condition::Date { id: String::new(), test });
    }
    Ok(rule)
}

fn read_attribute_test(context: &mut Context, element: &Element) -> Result<AttributeTest> {
    context.check(element, &["attribute", "operation", "value", "type", "value-source"], &[])?;
    let test = AttributeTest {
        id: element.id(),
        attribute: element.get("attribute").ok_or_else(|| element.missing("attribute"))?.to_string(),
        comparison: element.keyword("operation")?.ok_or_else(|| element.missing("operation"))?,
        value: element.string("value"),
        value_type: element.keyword("type")?,
        value_source: element.keyword("value-source")?.unwrap_or_default(),
    };
    if test.value.is_none() && !matches!(test.comparison, Comparison::Defined | Comparison::NotDefined) {
        context.findings.add(Severity::Note, element.missing("value"));
    }
    Ok(test)
}

fn read_date_test<'t>(context: &mut Context<'t>, element: &'t Element<'t>) -> Result<DateTest> {
    context.check(element, &["operation", "start", "end"], &["date_spec", "duration"])?;
    let date = |name| element.date(name)?.ok_or_else(|| element.missing(name));
    let test = match element.get("operation").unwrap_or("in_range") {
        "gt" => date("start").map(DateTest::After),
        "lt" => date("end").map(DateTest::Before),
        "in_range" | "in-range" => {
            let duration = children(element, "duration").next().map(|d| read_duration(context, d)).transpose()?;
            element.date("start").and_then(|start| match (start, element.date("end")?) {
                (None, None) => Err(element.missing("start")),
                (start, end) => Ok(DateTest::InRange { start, end, duration }),
            })
        }
        "date_spec" | "date-spec" => {
            let spec = children(element, "date_spec").next();
            let spec = spec.ok_or_else(|| element.problem("<date_spec> is missing", "add it"))?;
            check_date_fields(context, spec)?;
            read_date_spec(spec).map(|spec| DateTest::Spec(Box::new(spec)))
        }
        other => return Err(element.invalid("operation", other, "use one of in_range, date_spec, gt, lt")),
    };
    Ok(context.tolerate(test.map(Some)).unwrap_or(NEVER))
}

/// Older schemas allow the same fields in `<date_spec>` and `<duration>`, and misspell `yeardays`.
fn check_date_fields(context: &mut Context, element: &Element) -> Result<()> {
    if element.get("moon").is_some() {
        return Err(element.unsupported("phases of the moon", "remove `moon`"));
    }
    let fields = ["years", "months", "weeks", "days", "hours", "minutes", "seconds"];
    let positions = ["monthdays", "weekdays", "yeardays", "yearsdays", "weekyears"];
    context.check(element, &[&fields[..], &positions].concat(), &[])?;
    let misplaced = if element.name == "duration" { &positions[..] } else { &["days"] };
    for name in misplaced.iter().filter(|name| element.get(name).is_some()) {
        let remedy = if element.name == "duration" { "use `days`" } else { "use `monthdays` or `weekdays`" };
        context.findings.add(Severity::Note, element.problem(format!("`{name}` has no effect here"), remedy));
    }
    Ok(())
}

fn read_duration(context: &mut Context, element: &Element) -> Result<CalendarDuration> {
    check_date_fields(context, element)?;
    let mut field = |name| {
        let number = element.parse(name, |text| text.trim().parse().ok(), "use a whole number");
        context.tolerate(number).unwrap_or(0)
    };
    Ok(CalendarDuration {
        years: field("years"),
        months: field("months"),
        weeks: field("weeks"),
        days: field("days"),
        hours: field("hours"),
        minutes: field("minutes"),
        seconds: field("seconds"),
    })
}

fn read_date_spec(element: &Element) -> Result<DateSpec> {
    let field = |name| element.parse(name, parse_range, "use a number or a range such as 9-16");
    Ok(DateSpec {
        years: field("years")?,
        months: field("months")?,
        monthdays: field("monthdays")?,
        hours: field("hours")?,
        minutes: field("minutes")?,
        seconds: field("seconds")?,
        yeardays: field("yeardays")?.or(field("yearsdays")?),
        weekyears: field("weekyears")?,
        weeks: field("weeks")?,
        weekdays: field("weekdays")?,
    })
}

/// Parses `5`, `9-16`, `9-` or `-16`.
fn parse_range(text: &str) -> Option<DateRange> {
    let bound = |text: &str, open| if text.trim().is_empty() { Some(open) } else { text.trim().parse().ok() };
    match text.split_once('-') {
        Some((low, high)) => Some(DateRange { low: bound(low, 0)?, high: bound(high, u32::MAX)? }),
        None => text.trim().parse().ok().map(|value| DateRange { low: value, high: value }),
    }
}
