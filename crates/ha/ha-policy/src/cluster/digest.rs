//! Detects changed definitions by comparing the digests in the history with those of the current parameters.
//!
//! The digests are Pacemaker's, so that an imported cluster keeps running: MD5 over the parameters in the form of one
//! XML element with sorted attributes.

use super::Cluster;
use super::rules::Values;
use crate::ids::{NodeId, ResourceId};
use crate::model::{Digest, Millis, OperationRecord, PartialDigest, Task};
use md5::{Digest as _, Md5};
use std::collections::BTreeMap;

/// The only setting of a recurring operation that counts as a parameter.
const TIMEOUT: &str = "CRM_meta_timeout";
/// The parameters that are secret unless the agent names its own.
const SECRET: [&str; 3] = ["passwd", "password", "user"];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    None,
    /// Only parameters that the agent can reload have changed.
    Reloadable,
    /// The record has no digest.
    Unknown,
    NeedsRestart,
}

/// The parameters with which an operation would run on a node now.
pub struct Parameters<'a> {
    values: Values<'a>,
    timeout: Option<String>,
    is_fence_device: bool,
    /// The start operation has parameters of its own, which a reload would not get.
    has_start_parameters: bool,
}

/// The digest by which the planner tells a reload from a restart. `names` are the parameters that need a restart.
pub fn restart_digest(parameters: &BTreeMap<String, String>, names: Vec<String>) -> PartialDigest {
    let values = parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let values = values.filter(|(name, _)| is_digested(name)).collect();
    let all = Parameters { values, timeout: None, is_fence_device: false, has_start_parameters: false };
    PartialDigest { digest: all.digest_of(|name| names.iter().any(|own| own == name)), parameters: Some(names) }
}

fn is_digested(name: &str) -> bool {
    !name.starts_with("CRM_meta") && !matches!(name, "id" | "crm_feature_set")
}

impl<'a> Parameters<'a> {
    pub fn new(cluster: &Cluster<'a>, resource: ResourceId, node: NodeId, task: &Task, interval: Millis) -> Self {
        let recurs = interval != Millis::ZERO;
        // Probes, promotions and migrations stand in for the start that they replace in the history.
        let task = if recurs { task } else { &Task::Start };
        let (node, operations) = (&cluster.nodes[node], cluster.operations(resource));
        let mut values = cluster.tree.parameters(resource, node, cluster.scope());
        let own =
            operations.find(task, interval).map(|operation| cluster.scope().on(node).values(&operation.parameters));
        let has_start_parameters = !recurs && own.as_ref().is_some_and(|own| !own.is_empty());
        for (name, value) in own.into_iter().flatten() {
            values.entry(name).or_insert(value);
        }
        values.retain(|name, _| is_digested(name));
        let timeout = recurs.then(|| operations.timeout(task, interval).0.to_string());
        Parameters { values, timeout, has_start_parameters, is_fence_device: cluster.tree[resource].is_fence_device() }
    }

    pub fn digest(&self) -> Digest {
        self.digest_of(|_| true)
    }

    /// Leaves out the secret parameters, which `secret` lists if the agent named them.
    pub fn public_digest(&self, secret: Option<&[String]>, with_timeout: bool) -> Digest {
        self.digest_of(|name| {
            let is_secret = secret.map_or(SECRET.contains(&name), |secret| secret.iter().any(|s| s == name));
            let is_for_fencer = self.is_fence_device && (name.starts_with("pcmk_") || name == "provides");
            !is_secret && !is_for_fencer && (with_timeout || name != TIMEOUT)
        })
    }

    /// With `masked_secrets`, a difference in secret parameters alone is taken to come from masking them in the file.
    pub fn change_since(&self, record: &OperationRecord, masked_secrets: bool) -> Change {
        if record.digest == Some(self.digest()) {
            return Change::None;
        }
        if let Some(recorded) = record.secure_digest.as_ref().filter(|_| masked_secrets)
            && [false, true].iter().any(|&t| self.public_digest(recorded.parameters.as_deref(), t) == recorded.digest)
        {
            return Change::None;
        }
        match &record.restart_digest {
            Some(_) if self.has_start_parameters => Change::NeedsRestart,
            Some(recorded) => {
                let needs_restart =
                    |name: &str| recorded.parameters.as_ref().is_none_or(|l| l.iter().any(|n| n == name));
                if self.digest_of(needs_restart) == recorded.digest { Change::Reloadable } else { Change::NeedsRestart }
            }
            None if record.digest.is_none() => Change::Unknown,
            None => Change::NeedsRestart,
        }
    }

    fn digest_of(&self, includes: impl Fn(&str) -> bool) -> Digest {
        let mut pairs: Vec<(&str, &str)> = self.values.iter().map(|(&name, &value)| (name, value)).collect();
        pairs.extend(self.timeout.as_deref().map(|timeout| (TIMEOUT, timeout)));
        pairs.sort_unstable();
        let mut text = Vec::with_capacity(128);
        text.extend(b" <parameters");
        for (name, value) in pairs.into_iter().filter(|(name, _)| includes(name)) {
            text.push(b' ');
            text.extend(name.bytes());
            text.extend(b"=\"");
            value.bytes().for_each(|byte| escape(byte, &mut text));
            text.push(b'"');
        }
        text.extend(b"/>\n");
        Digest(u128::from_be_bytes(Md5::digest(text).into()))
    }
}

fn escape(byte: u8, text: &mut Vec<u8>) {
    match byte {
        b'<' => text.extend(b"&lt;"),
        b'>' => text.extend(b"&gt;"),
        b'"' => text.extend(b"&quot;"),
        b'\'' => text.extend(b"&apos;"),
        b'&' => text.extend(b"&amp;"),
        b'\t' => text.extend(b"    "),
        b'\n' => text.extend(b"\\n"),
        b'\r' => text.extend(b"\\r"),
        b' '..=b'~' => text.push(byte),
        _ => text.extend(format!("\\{byte:03o}").bytes()),
    }
}
