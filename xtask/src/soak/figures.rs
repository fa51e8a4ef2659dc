//! Reads the figures that a test has recorded with `testkit::figure`.

use super::definition::Soak;
use crate::dist::files::create_dir;
use serde_json::Value;
use std::path::Path;

pub const FILE_VARIABLE: &str = "PSTORAGE_FIGURES";

#[derive(Clone, PartialEq, Debug)]
pub struct Figure {
    pub name: String,
    /// `None` if the test could not measure it.
    pub value: Option<f64>,
    pub unit: String,
    /// How the value should compare with the target: `<`, `<=` or `>=`.
    pub relation: String,
    /// `None` if it derives from a value that the test could not measure.
    pub target: Option<f64>,
    pub is_met: bool,
}

impl Figure {
    fn parse(line: &str) -> Option<Figure> {
        let json: Value = serde_json::from_str(line).ok()?;
        Some(Figure {
            name: json["name"].as_str()?.into(),
            value: json.get("value")?.as_f64(),
            unit: json["unit"].as_str()?.into(),
            relation: json["relation"].as_str()?.into(),
            target: json.get("target")?.as_f64(),
            is_met: json["met"].as_bool()?,
        })
    }

    /// Returns how far the value is on the good side of the target.
    fn margin(&self) -> f64 {
        match self.value.zip(self.target) {
            Some((value, target)) if self.relation == ">=" => value - target,
            Some((value, target)) => target - value,
            None => f64::NEG_INFINITY,
        }
    }
}

/// Creates an empty file for the figures of a run.
pub fn reset(path: &Path) -> Result<(), String> {
    path.parent().map(create_dir).transpose()?;
    std::fs::write(path, "").map_err(|e| format!("failed to write {}: {e}", path.display()))
}

/// Returns the worst figure of each name, in the order of their first reports.
pub fn read(path: &Path) -> Result<Vec<Figure>, String> {
    let text = std::fs::read_to_string(path).map_err(|e| format!("failed to read {}: {e}", path.display()))?;
    parse(&text).map_err(|line| format!("{}: `{line}` is not a figure", path.display()))
}

/// Fails with the first invalid line.
fn parse(text: &str) -> Result<Vec<Figure>, &str> {
    let mut figures: Vec<Figure> = Vec::new();
    for line in text.lines() {
        let figure = Figure::parse(line).ok_or(line)?;
        match figures.iter_mut().find(|known| known.name == figure.name) {
            Some(known) if figure.margin() < known.margin() => *known = figure,
            Some(_) => {}
            None => figures.push(figure),
        }
    }
    Ok(figures)
}

/// Compares what a test has reported with its entry in the catalogue.
pub fn check(soak: &Soak, figures: &[Figure]) -> Result<(), String> {
    let name = soak.name;
    match figures.first() {
        None if soak.is_measuring => Err(format!("`{name}` is listed as a measuring test, but has reported no figure")),
        Some(figure) if !soak.is_measuring => Err(format!(
            "`{name}` reports the figure `{}`, but `cargo xtask targets` does not run it; add `.measures()` to its entry in \
             xtask/src/soak/catalog.rs",
            figure.name
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
#[allow(dead_code, reason = "the soak tests use the rest")]
#[path = "../../../tests/testkit/src/figure.rs"]
mod writer;

#[cfg(test)]
mod tests {
    use super::super::definition::Program;
    use super::writer::{Pause, Target, to_json};
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_worst_value_of_each_figure_is_read() {
        assert_eq!(FILE_VARIABLE, writer::FILE_VARIABLE);
        let odd_name = r#"a "quoted" \ name"#;
        let lines = [
            to_json("rate", 0.9, "×", Target::AtLeast(0.8)),
            to_json(odd_name, 1.0, "s", Target::AtMost(2.0)),
            to_json("rate", 0.3, "×", Target::AtLeast(0.8)),
            to_json(odd_name, 2.0, "s", Target::AtMost(2.0)),
            to_json("rate", 0.5, "×", Target::AtLeast(0.8)),
            to_json("lag", 120.0, "s", Target::Below(120.0)),
            to_json("error", 1.0, "%", Target::AtMost(25.0)),
            to_json("error", f64::NAN, "%", Target::AtMost(25.0)),
        ];
        let figures = parse(&lines.join("\n")).unwrap();
        let found = Vec::from_iter(figures.iter().map(|figure| (figure.name.as_str(), figure.value, figure.is_met)));
        let expected = [
            ("rate", Some(0.3), false),
            (odd_name, Some(2.0), true),
            ("lag", Some(120.0), false),
            ("error", None, false),
        ];
        assert_eq!(found, expected);
        assert_eq!(parse(r#"{"name":"torn"#), Err(r#"{"name":"torn"#));
    }

    #[test]
    fn the_kubernetes_soak_writes_the_same_format_and_passes_with_a_missed_target() {
        let has_jq = crate::step::command("jq").arg("--version").output().is_ok();
        if !crate::prerequisite::has("jq", has_jq) {
            return;
        }
        let path = std::env::temp_dir().join(format!("xtask-figures-{}", std::process::id()));
        let script = "set -eu; step=idle; . tests/kubernetes/soak/report.sh
            report_target CPU 3.70 3 %; report_target install 21.5 120 s; ((${#failures[@]} == 0))
            check_limit memory 401 400 MiB; ((${#failures[@]} == 1))";
        let mut bash = crate::step::command("bash");
        let output = bash.args(["-c", script]).current_dir(crate::root()).env(FILE_VARIABLE, &path).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let expected =
            [to_json("CPU", 3.7, "%", Target::Below(3.0)), to_json("install", 21.5, "s", Target::Below(120.0))];
        assert_eq!(read(&path).unwrap(), parse(&expected.join("\n")).unwrap());
        std::fs::remove_file(path).unwrap();
    }

    #[test]
    fn a_pause_fails_at_its_limit_and_not_at_its_target() {
        let pause = Pause::new(Duration::from_secs(1), Duration::from_secs(15));
        assert!(pause.check("stall", Duration::from_secs(14)).is_ok());
        assert!(pause.check("stall", Duration::from_secs(15)).is_err());
    }

    #[test]
    fn exactly_the_measuring_tests_report_figures() {
        let soak = Soak::new("a", Program::Cargo, "");
        let figures = parse(&to_json("rate", 0.3, "×", Target::AtLeast(0.8))).unwrap();
        assert_eq!(check(&soak, &[]), Ok(()));
        assert_eq!(check(&soak.measures(), &figures), Ok(()));
        assert!(check(&soak, &figures).unwrap_err().contains("add `.measures()`"));
        assert!(check(&soak.measures(), &[]).unwrap_err().contains("no figure"));
    }
}
