//! A tree blob, which lists one directory.

use super::json;
use crate::Id;
use serde::{Deserialize, Serialize};

/// All times are constant, so that equal images have equal trees.
const EPOCH: &str = "1970-01-01T00:00:00Z";
/// Marks a directory in Go's file modes.
const MODE_DIRECTORY: u32 = 1 << 31;

#[derive(Serialize, Deserialize)]
pub struct Tree {
    #[serde(deserialize_with = "json::null_as_empty")]
    pub nodes: Vec<Node>,
}

/// Decoding skips the attributes, because trees are never rewritten.
#[derive(Serialize, Deserialize)]
pub struct Node {
    pub name: String,
    #[serde(rename = "type", skip_deserializing)]
    kind: String,
    #[serde(skip_deserializing)]
    mode: u32,
    #[serde(skip_deserializing)]
    mtime: String,
    #[serde(skip_deserializing)]
    atime: String,
    #[serde(skip_deserializing)]
    ctime: String,
    #[serde(default)]
    pub size: u64,
    #[serde(default, deserialize_with = "json::null_as_empty")]
    pub content: Vec<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subtree: Option<Id>,
}

impl Node {
    pub fn file(name: &str, size: u64, content: Vec<Id>) -> Self {
        let [mtime, atime, ctime] = [EPOCH; 3].map(String::from);
        Self { name: name.into(), kind: "file".into(), mode: 0o600, mtime, atime, ctime, size, content, subtree: None }
    }

    pub fn directory(name: &str, subtree: Id) -> Self {
        let mode = MODE_DIRECTORY | 0o700;
        Self { kind: "dir".into(), mode, subtree: Some(subtree), ..Self::file(name, 0, Vec::new()) }
    }
}

impl Tree {
    pub fn encode(mut self) -> Vec<u8> {
        self.nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let mut json = json::encode(&self);
        json.push(b'\n');
        json
    }

    pub fn take(&mut self, name: &str) -> Option<Node> {
        let position = self.nodes.iter().position(|node| node.name == name)?;
        Some(self.nodes.swap_remove(position))
    }
}
