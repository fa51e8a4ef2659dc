//! The text format of Prometheus, version 0.0.4.

use std::fmt::Write;

/// Its media type.
pub const TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A page of metrics. Labels are validated cluster names, numbers and constants: none has a character to be escaped.
pub struct Metrics {
    text: String,
    labels: String,
}
impl Metrics {
    /// Every value is labelled with the cluster, and with `more`, written as `,name="value"`.
    pub fn new(cluster: &str, more: &str) -> Metrics {
        Metrics { text: String::new(), labels: format!("cluster=\"{cluster}\"{more}") }
    }
    fn family(&mut self, kind: &str, name: &str, help: &str, values: impl IntoIterator<Item = (String, f64)>) {
        let _ = writeln!(self.text, "# HELP pstorage_{name} {help}\n# TYPE pstorage_{name} {kind}");
        for (labels, value) in values {
            let _ = writeln!(self.text, "pstorage_{name}{{{}{labels}}} {value}", self.labels);
        }
    }
    /// Values that rise and fall, each with labels of its own.
    pub fn gauge(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (String, f64)>) {
        self.family("gauge", name, help, values);
    }
    /// One such value.
    pub fn one(&mut self, name: &str, help: &str, value: f64) {
        self.gauge(name, help, [(String::new(), value)]);
    }
    /// A sum since the start of the process; `_total` is added to its name.
    pub fn counter(&mut self, name: &str, help: &str, value: f64) {
        self.family("counter", &format!("{name}_total"), help, [(String::new(), value)]);
    }
    /// The page.
    pub fn text(self) -> String {
        self.text
    }
}
