//! Writes attribute sets and rules.

use super::output::Output;
use ha_policy::model::{
    AttributeSet, BooleanOp, CalendarDuration, Condition, DateRange, DateSpec, DateTest, Rule, RuleScore, ValueSource,
};

pub fn write_sets(out: &mut Output, name: &'static str, sets: &[AttributeSet]) {
    for set in sets {
        out.open(name).id(&set.id).optional("score", set.score);
        set.rule.iter().for_each(|rule| write_rule(out, rule));
        for attribute in &set.attributes {
            out.open("nvpair").id(&attribute.id).attribute("name", &attribute.name);
            out.attribute("value", &attribute.value).close();
        }
        out.close();
    }
}

pub fn write_rule(out: &mut Output, rule: &Rule) {
    out.open("rule").id(&rule.id);
    match &rule.score {
        Some(RuleScore::Fixed(score)) => out.attribute("score", score),
        Some(RuleScore::Attribute(name)) => out.attribute("score-attribute", name),
        None => out,
    };
    out.optional("boolean-op", Some(rule.boolean_op).filter(|op| *op != BooleanOp::And)).optional("role", rule.role);
    for condition in &rule.conditions {
        match condition {
            Condition::Rule(nested) => write_rule(out, nested),
            Condition::Attribute(test) => out
                .open("expression")
                .id(&test.id)
                .attribute("attribute", &test.attribute)
                .attribute("operation", test.comparison)
                .optional("value", test.value.as_ref())
                .optional("type", test.value_type)
                .optional("value-source", Some(test.value_source).filter(|source| *source != ValueSource::Literal))
                .close(),
            Condition::Date { id, test } => write_date_test(out, id, test),
            Condition::Resource(test) => out
                .open("rsc_expression")
                .id(&test.id)
                .optional("class", test.class.as_ref())
                .optional("provider", test.provider.as_ref())
                .optional("type", test.kind.as_ref())
                .close(),
            Condition::Operation(test) => {
                out.open("op_expression").id(&test.id).attribute("name", &test.name);
                out.optional("interval", test.interval).close();
            }
        }
    }
    out.close();
}

fn write_date_test(out: &mut Output, id: &str, test: &DateTest) {
    out.open("date_expression").id(id);
    match test {
        DateTest::After(start) => out.attribute("operation", "gt").attribute("start", start).close(),
        DateTest::Before(end) => out.attribute("operation", "lt").attribute("end", end).close(),
        DateTest::InRange { start, end, duration } => {
            out.attribute("operation", "in_range").optional("start", *start).optional("end", *end);
            duration.iter().for_each(|duration| write_duration(out, duration));
            out.close();
        }
        DateTest::Spec(spec) => {
            write_date_spec(out.attribute("operation", "date_spec"), spec);
            out.close();
        }
    }
}

fn write_duration(out: &mut Output, duration: &CalendarDuration) {
    let CalendarDuration { years, months, weeks, days, hours, minutes, seconds } = *duration;
    out.open("duration").id("");
    let date = [("years", years), ("months", months), ("weeks", weeks), ("days", days)];
    for (name, value) in date.into_iter().chain([("hours", hours), ("minutes", minutes), ("seconds", seconds)]) {
        out.optional(name, Some(value).filter(|value| *value != 0));
    }
    out.close();
}

fn write_date_spec(out: &mut Output, spec: &DateSpec) {
    let text = |DateRange { low, high }| match high {
        _ if high == low => low.to_string(),
        u32::MAX => format!("{low}-"),
        _ => format!("{low}-{high}"),
    };
    out.open("date_spec").id("");
    for (name, range) in [
        ("years", spec.years),
        ("months", spec.months),
        ("monthdays", spec.monthdays),
        ("hours", spec.hours),
        ("minutes", spec.minutes),
        ("seconds", spec.seconds),
        ("yeardays", spec.yeardays),
        ("weekyears", spec.weekyears),
        ("weeks", spec.weeks),
        ("weekdays", spec.weekdays),
    ] {
        out.optional(name, range.map(text));
    }
    out.close();
}
