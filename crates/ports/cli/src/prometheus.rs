//! The Prometheus text exposition format, version 0.0.4.

use std::fmt::Write;

/// The HTTP content type of the format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A page of metrics. Label values are validated cluster names, numbers and constants, so none needs escaping.
pub struct Metrics {
    text: String,
    labels: String,
}
impl Metrics {
    /// Every sample gets the `cluster` label and the labels in `more`, written as `,name="value"`.
    pub fn new(cluster: &str, more: &str) -> Metrics {
        Metrics { text: String::new(), labels: format!("cluster=\"{cluster}\"{more}") }
    }
    fn family(&mut self, kind: &str, name: &str, help: &str, values: impl IntoIterator<Item = (String, f64)>) {
        let _ = writeln!(self.text, "# HELP pstorage_{name} {help}\n# TYPE pstorage_{name} {kind}");
        for (labels, value) in values {
            let _ = writeln!(self.text, "pstorage_{name}{{{}{labels}}} {value}", self.labels);
        }
    }
    /// Adds a gauge with one sample per label set.
    pub fn gauge(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (String, f64)>) {
        self.family("gauge", name, help, values);
    }
    /// Adds a gauge with a single sample.
    pub fn single_gauge(&mut self, name: &str, help: &str, value: f64) {
        self.gauge(name, help, [(String::new(), value)]);
    }
    /// Adds a counter that runs from process start. `_total` is appended to its name.
    pub fn counter(&mut self, name: &str, help: &str, value: f64) {
        self.family("counter", &format!("{name}_total"), help, [(String::new(), value)]);
    }
    /// Returns the rendered page.
    pub fn text(self) -> String {
        self.text
    }
}
