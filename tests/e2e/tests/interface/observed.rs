//! Reduces the program's output to lines that name its keys, so that they can be compared with a file in `released/`.

use crate::{assert_none_missing, entries};
use serde_json::Value;
use std::collections::BTreeSet;

/// Each line is the source of the output, a colon, and one name.
#[derive(Clone, Default)]
pub struct Observed(BTreeSet<String>);

impl Observed {
    pub fn add(&mut self, source: &str, name: &str) {
        self.0.insert(format!("{source}: {name}").trim_end().into());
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

    /// Adds the path and the value of every scalar.
    pub fn add_values(&mut self, source: &str, path: &str, value: &Value) {
        match value {
            Value::Object(map) => {
                for (key, inner) in map {
                    self.add_values(source, &format!("{path}.{key}"), inner);
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    self.add_values(source, &format!("{path}[{index}]"), item);
                }
            }
            scalar => self.add(source, &format!("{path} = {scalar}")),
        }
    }

    /// Adds every series with its type, but without the label values that differ between clusters.
    pub fn add_metrics(&mut self, source: &str, page: &str) {
        let mut metric_type = "";
        for line in page.lines() {
            if let Some(declaration) = line.strip_prefix("# TYPE ") {
                metric_type = line.rsplit(' ').next().unwrap();
                // A metric may have no series in this state of the cluster.
                self.add(source, declaration);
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

    /// Fails if a released line was not observed.
    #[track_caller]
    pub fn assert_covers(&self, released: &str) {
        assert!(entries(released).next().is_some(), "the released file is empty");
        assert_none_missing("parts of the interface", &self.missing(released));
    }

    pub fn missing(&self, released: &str) -> Vec<String> {
        entries(released).filter(|line| !self.0.contains(*line)).map(String::from).collect()
    }

    /// Returns the lines that `released` lacks, except those that a longer line implies.
    pub fn unrecorded(&self, released: &str) -> Vec<String> {
        let released = Observed::from_iter(entries(released).map(String::from));
        let is_new = |line: &&String| !released.0.contains(*line) && !released.implies(line) && !self.implies(line);
        self.0.iter().filter(is_new).cloned().collect()
    }

    /// Whether another line adds a type, a key or a detail to this one.
    fn implies(&self, line: &str) -> bool {
        let mut rests = self.0.range(line.to_owned()..).map_while(|other| other.strip_prefix(line));
        rests.any(|rest| rest.starts_with([' ', '.', '[']))
    }

    pub fn intersect(&mut self, other: &Observed) {
        self.0.retain(|line| other.0.contains(line));
    }

    pub fn extend(&mut self, other: Observed) {
        self.0.extend(other.0);
    }

    /// Drops the lines that give the type of a JSON value. Their keys remain.
    pub fn without_types(mut self) -> Observed {
        self.0.retain(|line| ![" bool", " number", " string"].iter().any(|suffix| line.ends_with(suffix)));
        self
    }
}

impl FromIterator<String> for Observed {
    fn from_iter<I: IntoIterator<Item = String>>(lines: I) -> Observed {
        Observed(lines.into_iter().collect())
    }
}
