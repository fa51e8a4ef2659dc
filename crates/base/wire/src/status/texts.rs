//! Decodes the conditions that released servers report only as text.
//!
//! The fields of these messages cannot change, so the words here are part of the protocol. No other code looks into the texts.

use super::{CsReport, EventReport};
use crate::events::Kind;

/// Starts the error of a chunk server whose disk has failed.
pub const DISK_FAILED: &str = "disk failed";
/// One of these is part of every error about a lack of space. The first release words it differently.
const NO_SPACE: [&str; 3] = ["no space", "no free map leaves", "reserved for other uses"];

/// The kind of a chunk server's last error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerError {
    /// Stays after the server has exited, until it starts again or the event has left the log.
    DiskFailed,
    NoSpace,
    Other,
}

impl CsReport {
    /// Returns `None` if the server reports no error.
    pub fn error_kind(&self) -> Option<ServerError> {
        ServerError::of(&self.trouble)
    }
}

impl ServerError {
    /// Classifies the error in a heartbeat. Returns `None` for an empty text.
    pub fn of(text: &str) -> Option<ServerError> {
        let text = text.to_ascii_lowercase();
        if text.is_empty() {
            None
        } else if text.starts_with(DISK_FAILED) {
            Some(ServerError::DiskFailed)
        } else if NO_SPACE.iter().any(|words| text.contains(words)) {
            Some(ServerError::NoSpace)
        } else {
            Some(ServerError::Other)
        }
    }
}

/// What an event says about a gateway.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GatewayNews<'a> {
    Failed {
        reason: &'a str,
    },
    /// The gateway has started or stopped.
    Other,
}

impl EventReport {
    /// Returns `None` unless the event is about a gateway whose session has this purpose.
    pub fn about_gateway(&self, purpose: &str) -> Option<GatewayNews<'_>> {
        let (_, news) = self.text.split_once(&format!(" {purpose} has "))?;
        let reason = news.strip_prefix("failed: ").filter(|_| self.kind == Kind::GatewayFailed.name());
        Some(reason.map_or(GatewayNews::Other, |reason| GatewayNews::Failed { reason }))
    }

    /// Whether the event records that an operator has admitted this node again. From feature level 16 on, the leader can be
    /// asked instead.
    pub fn is_unfence_of(&self, node: &str) -> bool {
        self.text.starts_with(&format!("node {node} was unfenced"))
    }
}
