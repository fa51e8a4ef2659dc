//! Formats notifications, and sends them to webhooks and mail servers.
//!
//! A webhook's URL is a secret, like a password. No error quotes one, and the types that hold them do not implement `Debug`.
#![forbid(unsafe_code)]

mod certificates;
mod email;
mod message;
mod webhook;

pub use email::{Email, Security};
pub use message::Message;
pub use webhook::Webhook;

use anyhow::{Result, anyhow};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The limit for a whole delivery.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Destination {
    Webhook(Webhook),
    Email(Email),
}

impl Destination {
    pub fn kind(&self) -> &'static str {
        match self {
            Destination::Webhook(_) => "webhook",
            Destination::Email(_) => "email",
        }
    }

    /// Describes it without its secrets.
    pub fn describe(&self) -> String {
        match self {
            Destination::Webhook(webhook) => webhook.origin(),
            Destination::Email(email) => format!("{} via {}", email.to.join(", "), email.server),
        }
    }

    /// Checks the settings without contacting any server.
    pub fn validate(&self) -> Result<()> {
        match self {
            Destination::Webhook(webhook) => webhook.validate(),
            Destination::Email(email) => email.validate(),
        }
    }

    /// Makes one attempt, which takes at most 20 seconds. Returns a warning if only some recipients got the message.
    pub fn send(&self, message: &Message) -> Result<Option<String>> {
        match self {
            Destination::Webhook(webhook) => webhook.send(message).map(|()| None),
            Destination::Email(email) => email.send(message),
        }
    }
}

fn timed_out(server: &str) -> anyhow::Error {
    anyhow!("{server} did not respond within {} s; check the address and the firewall", TIMEOUT.as_secs())
}

/// Explains a failure to connect, or of TLS.
fn connection_failed(server: &str, error: &std::io::Error) -> anyhow::Error {
    let advice = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "check the host name, or give the channel the certificate of the server's CA"
        }
        Some(_) => "check that the server uses TLS on this port",
        None => "check the address, and that the server is running",
    };
    anyhow!("cannot connect to {server}: {error}; {advice}")
}
