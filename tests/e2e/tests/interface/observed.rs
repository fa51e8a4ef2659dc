//! Reduces the program's output to lines that name its keys, so that they can be compared with a file in `released/`.

use crate::{assert_none_missing, entries};
use serde_json::Value;
use std::collections::BTreeSet;

/// Each line is the source of the output, a colon, and one name.
#[derive(Default)]
pub struct Observed(BTreeSet<String>);

impl Observed {
    pub fn add(&mut self, source: &str, name: &str) {
        self.0.insert(format!("{source}: {name}"));
    }

    /// Adds the path and the type of every scalar.
    pub fn add_json(&mut self, source: &str, value: &Value) {
        self.add_json_at(source, "", value);
    }

    fn add_json_at(&mut self, source: &str, path: &str, value: &Value) {
        match value {
            Value::Object(map) => map.iter().for_each(|(k, v)| self.add_json_at(source, &format!("{path}.{k}"), v)),
            Value::Array(items) => items.iter().for_each(|v| self.add_json_at(source, &format!("{path}[]"), v)),
            Value::Bool(_) => self.add(source, &format!("{path} bool")),
            Value::Number(_) => self.add(source, &format!("{path} number")),
            Value::String(_) => self.add(source, &format!("{path} string")),
            Value::Null => {}
        }
        // The bare path covers keys whose value is null or empty in some runs.
        self.add(source, path);
    }

    /// Adds every series with its type, but without the label values that differ between clusters.
    pub fn add_metrics(&mut self, source: &str, page: &str) {
        let mut metric_type = "";
        for line in page.lines() {
            if line.starts_with("# TYPE ") {
                metric_type = line.rsplit(' ').next().unwrap();
            } else if let Some((name, rest)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
                let labels = rest.split('}').next().unwrap().split(',').map(|label| match label.split_once('=') {
                    Some(("role" | "op" | "state", _)) | None => label,
                    Some((key, _)) => key,
                });
                self.add(source, &format!("{name}{{{}}} {metric_type}", labels.collect::<Vec<_>>().join(",")));
            }
        }
    }

    /// Adds the name of every element and attribute.
    pub fn add_xml(&mut self, source: &str, text: &str) {
        for tag in text.split('<').skip(1).filter(|tag| !tag.starts_with(['/', '?'])) {
            let element = tag.split([' ', '>']).next().unwrap();
            self.add(source, element);
            for attribute in tag.split('"').step_by(2).filter_map(|part| part.rsplit(' ').next()?.strip_suffix('=')) {
                self.add(source, &format!("{element}.{attribute}"));
            }
        }
    }

    /// Fails if a released line was not observed. To record a release, run one test with `PSTORAGE_BIN` set to its program
    /// and `PSTORAGE_RECORD` to a file name. The observed lines are written to that file, except those that a longer line
    /// implies. Keep only the lines that do not depend on timing or on the machine.
    pub fn assert_covers(&self, released: &str) {
        if let Some(path) = std::env::var_os("PSTORAGE_RECORD") {
            let extends = |long: &str, short: &str| {
                long.strip_prefix(short).is_some_and(|rest| rest.starts_with([' ', '.', '[']))
            };
            let lines = self.0.iter().filter(|line| !self.0.iter().any(|other| extends(other, line)));
            std::fs::write(path, lines.map(|line| format!("{line}\n")).collect::<String>()).unwrap();
        }
        assert_none_missing("output keys", &self.missing(released));
    }

    pub fn missing(&self, released: &str) -> Vec<String> {
        entries(released).filter(|line| !self.0.contains(*line)).map(String::from).collect()
    }
}
