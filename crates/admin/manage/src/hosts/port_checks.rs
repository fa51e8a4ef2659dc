//! Lets a joining host ask the others to connect to it. The request and its result are an extended attribute of the policy
//! file, so the host managers notice them like any change of the records, and earlier releases ignore them.

use super::records;
use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};
use session::link::Link;
use std::net::SocketAddr;
use wire::names::{MetaOp, MetaOutcome};

const PREFIX: &str = wire::attributes::PORT_CHECK.name;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PortCheck {
    /// The host echoes what it receives at these addresses.
    Requested(Vec<SocketAddr>),
    /// The host `by` has tried them.
    Answered { by: String, failures: Vec<String> },
}

pub(super) fn write(link: &mut Link, host: &str, check: Option<&PortCheck>) -> Result<()> {
    let (ino, name) = (records::policy_file(link)?, format!("{PREFIX}{host}").into_bytes());
    crate::requests::write(link, ino, name, check, matches!(check, Some(PortCheck::Requested(_))))
}

/// Returns the checks with the names of their hosts.
pub(super) fn read_all(link: &mut Link) -> Result<Vec<(String, PortCheck)>> {
    let (ino, mut all) = (records::policy_file(link)?, Vec::new());
    let MetaOutcome::List(names) = link.meta(MetaOp::Listxattr { ino })?? else {
        bail!("unexpected reply from the cluster: expected a list of attributes")
    };
    for name in names {
        let Some(host) = name.strip_prefix(PREFIX.as_bytes()).map(|host| String::from_utf8_lossy(host).into_owned())
        else {
            continue;
        };
        if let Ok(MetaOutcome::Body(json)) = link.meta(MetaOp::Getxattr { ino, name })? {
            all.extend(serde_json::from_slice(&json).ok().map(|check| (host, check)));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        assert_eq!(PREFIX, "trusted.pstorage.ports.");
        for json in [r#"{"requested":["127.0.0.1:2510"]}"#, r#"{"answered":{"by":"h1","failures":["why"]}}"#] {
            let check: PortCheck = serde_json::from_str(json).unwrap();
            assert_eq!(serde_json::to_string(&check).unwrap(), json);
        }
    }
}
