//! Extracts the cluster's records from a backup of its metadata. This follows `docs/internals/formats/meta-state.md` instead of
//! using the product's code, and so also sees the attributes that no mount shows.

use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::path::Path;

/// The header of the snapshot file, which that of the state follows.
const FILE_HEADER_BYTES: usize = 4096;
const STATE_HEADER_BYTES: usize = 64;
const ROW_COUNT_OFFSET: usize = 48;
const ENTRY_TABLE: u8 = 2;
const ATTRIBUTE_TABLE: u8 = 3;
const ROOT: u64 = 1;

/// An extended attribute of a file in a reserved directory.
#[derive(PartialEq)]
pub struct Record {
    pub directory: String,
    pub file: String,
    pub attribute: String,
    pub value: Vec<u8>,
}

pub fn read(backup: &Path) -> Result<Vec<Record>> {
    let bytes = std::fs::read(backup).with_context(|| format!("failed to read {}", backup.display()))?;
    let state = &bytes[FILE_HEADER_BYTES..];
    let count = u64::from_le_bytes(state[ROW_COUNT_OFFSET..][..8].try_into()?);
    let mut rest = &state[STATE_HEADER_BYTES..];
    let mut entries = BTreeMap::new();
    let mut attributes = Vec::new();
    for _ in 0..count {
        let key_length = usize::from(u16::from_le_bytes(rest[..2].try_into()?));
        let value_length = u32::from_le_bytes(rest[2..6].try_into()?) as usize;
        let (key, value) = rest[6..][..key_length + value_length].split_at(key_length);
        rest = &rest[6 + key_length + value_length..];
        if key[0] != ENTRY_TABLE && key[0] != ATTRIBUTE_TABLE {
            continue;
        }
        // Both keys have an inode and a name. Both values have a version, and then an inode or the content's length.
        let inode = u64::from_be_bytes(key[1..9].try_into()?);
        let name = String::from_utf8_lossy(&key[9..]).into_owned();
        let (number, content) = split_varint(&value[1..]);
        if key[0] == ENTRY_TABLE {
            entries.insert(number, (inode, name));
        } else {
            attributes.push((inode, name, content.to_vec()));
        }
    }
    let mut records = Vec::new();
    for (inode, attribute, value) in attributes {
        if let Some((parent, file)) = entries.get(&inode)
            && let Some((ROOT, directory)) = entries.get(parent)
            && directory.starts_with('.')
        {
            records.push(Record { directory: directory.clone(), file: file.clone(), attribute, value });
        }
    }
    Ok(records)
}

fn split_varint(bytes: &[u8]) -> (u64, &[u8]) {
    let length = 1 + bytes.iter().take_while(|byte| **byte >= 0x80).count();
    let number = bytes[..length].iter().rev().fold(0, |number, byte| (number << 7) | u64::from(byte & 0x7f));
    (number, &bytes[length..])
}
