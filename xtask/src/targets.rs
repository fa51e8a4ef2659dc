//! `cargo xtask targets`: the benchmark run. It runs the measuring tests one at a time, and prints each figure beside its target.

use crate::soak::{self, Figure, Form, Profile, Runner};
use crate::step::Report;
use std::path::Path;

const HEADINGS: [&str; 5] = ["test", "figure", "measured", "target", "verdict"];

#[derive(clap::Args, Debug)]
pub struct Options {
    /// List the selected tests and their arguments without running them
    #[arg(long)]
    list: bool,
    /// Run the short forms, which have fewer rounds and less data
    #[arg(long)]
    short: bool,
    /// Use the build of `cargo xtask test` instead of a release build. The targets do not apply to that build
    #[arg(long)]
    dev: bool,
    /// Tests, or the groups `e2e`, `bench` and `other`; everything by default
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

/// The report has a failure if a test fails or reports no figure. A missed target is no failure.
pub fn run(root: &Path, options: &Options) -> Result<Report, String> {
    let mut soaks = soak::measuring();
    if !options.names.is_empty() {
        soaks = soak::select_among(&soaks, &options.names)
            .map_err(|name| format!("`{name}` is not a measuring test; `cargo xtask targets --list` lists them"))?;
    }
    let form = if options.short { Form::Short } else { Form::Long };
    let mut report = Report::default();
    if options.list {
        soak::print_list(&soaks, form);
        return Ok(report);
    }
    let profile = if options.dev { Profile::Dev } else { Profile::Release };
    let Some(runner) = Runner::prepare(root, &mut report, &soaks, form, profile) else { return Ok(report) };
    let mut figures = Vec::new();
    for soak in &soaks {
        runner.run(root, &mut report, soak)?;
        // A test that has failed may still have figures. If they cannot be read, the report has a failure for that test already.
        figures.extend(runner.figures(soak).unwrap_or_default().into_iter().map(|figure| (soak.name, figure)));
    }
    println!("\n{}", table(&figures));
    Ok(report)
}

/// Formats a number with at least three significant digits, and without trailing zeros.
fn format_number(number: f64) -> String {
    let decimals = (2.0 - number.abs().log10().floor()).clamp(0.0, 6.0) as usize;
    let text = format!("{number:.decimals$}");
    if decimals == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').into() }
}

fn row(test: &str, figure: &Figure) -> [String; 5] {
    let quantity = |number: Option<f64>| match number {
        Some(number) => format!("{} {}", format_number(number), figure.unit),
        None => "none".into(),
    };
    let target = format!("{} {}", figure.relation, quantity(figure.target));
    let verdict = if figure.is_met { "met" } else { "MISSED" };
    [test.into(), figure.name.clone(), quantity(figure.value), target, verdict.into()]
}

/// Each figure comes with the name of its test.
fn table(figures: &[(&str, Figure)]) -> String {
    let mut rows = vec![HEADINGS.map(String::from)];
    rows.extend(figures.iter().map(|(test, figure)| row(test, figure)));
    let widths: [usize; 5] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default());
    let mut text = String::new();
    for row in &rows {
        let cells = Vec::from_iter(row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")));
        text += cells.join("  ").trim_end();
        text += "\n";
    }
    let met = figures.iter().filter(|(_, figure)| figure.is_met).count();
    format!("{text}{met} of {} targets are met.", figures.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_three_digits() {
        let numbers = [0.0, 0.3412, -1.5, 20.44, 100.0, 119_764.2];
        assert_eq!(numbers.map(format_number), ["0", "0.341", "-1.5", "20.4", "100", "119764"]);
    }

    #[test]
    fn the_table_has_each_figure_beside_its_target() {
        let figure = |name: &str, value, is_met| Figure {
            name: name.into(),
            value,
            unit: "µs".into(),
            relation: "<=".into(),
            target: Some(3.0),
            is_met,
        };
        let figures = [("security", figure("sealing", Some(1.42), true)), ("ssd", figure("read", None, false))];
        let expected = [
            "test      figure   measured  target   verdict",
            "security  sealing  1.42 µs   <= 3 µs  met",
            "ssd       read     none      <= 3 µs  MISSED",
            "1 of 2 targets are met.",
        ];
        assert_eq!(table(&figures), expected.join("\n"));
    }
}
