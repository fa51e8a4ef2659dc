//! The response to an action that has the effect and the message of a command.

use crate::Call;
use schemars::JsonSchema;
use serde::Serialize;
use terminal::escape;

#[derive(Serialize, JsonSchema)]
pub struct ActionResult {
    /// What the equivalent command prints.
    message: String,
    warnings: Vec<String>,
}

impl ActionResult {
    pub(super) fn new(call: &Call, lines: &[String]) -> ActionResult {
        ActionResult::with_warnings(lines, call.monitor.status().warnings)
    }

    pub fn with_warnings(lines: &[String], warnings: Vec<String>) -> ActionResult {
        let message = Vec::from_iter(lines.iter().map(|line| escape::text(line))).join("\n");
        ActionResult { message: message.trim_end().into(), warnings }
    }
}
