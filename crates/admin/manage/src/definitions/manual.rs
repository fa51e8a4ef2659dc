//! Lists the definitions that the cluster lacks, and that a restore leaves to the administrator.

use super::{Kind, ManualKind, Restorer, SavedMetadata, State};
use crate::Result;
use serde_json::Value;
use session::files::{self, ROOT};
use session::records::find;
use std::collections::BTreeSet;
use wire::attributes::Entry;
use wire::names::{MetaOp, MetaOutcome};
use wire::settings;

/// A record in the saved metadata.
struct SavedRecord {
    kind: ManualKind,
    directory: String,
    file: String,
    attribute: String,
    value: Vec<u8>,
}

/// Every record is an attribute of a file in a directory below the root whose name starts with a dot.
fn manual_records(saved: &SavedMetadata) -> Vec<SavedRecord> {
    let mut all = Vec::new();
    for entry in saved.entries(ROOT).iter().filter(|entry| entry.name.starts_with(b".")) {
        let directory = String::from_utf8_lossy(&entry.name).into_owned();
        for (file, ino) in saved.files_in(&directory) {
            let Ok(MetaOutcome::List(attributes)) = saved.query(&MetaOp::Listxattr { ino }) else { continue };
            for attribute in attributes {
                if let Some(Kind::Manual(kind)) = Entry::of(&attribute).and_then(Kind::stored_in) {
                    let Ok(MetaOutcome::Body(value)) = saved.query(&MetaOp::Getxattr { ino, name: attribute.clone() })
                    else {
                        continue;
                    };
                    let attribute = String::from_utf8_lossy(&attribute).into_owned();
                    all.push(SavedRecord {
                        kind,
                        directory: directory.clone(),
                        file: file.clone(),
                        attribute,
                        value: value.to_vec(),
                    });
                }
            }
        }
    }
    all.sort_by_key(|record| record.kind);
    all
}

/// Returns the names of the definitions in a record that has all of its kind.
fn names_in(record: &[u8]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut pending = Vec::from_iter(serde_json::from_slice(record).ok());
    while let Some(value) = pending.pop() {
        match value {
            Value::Array(items) => pending.extend(items),
            Value::Object(mut fields) => match fields.remove("name") {
                Some(Value::String(name)) => _ = names.insert(name),
                _ => pending.extend(fields.into_values()),
            },
            _ => {}
        }
    }
    names
}

fn changed_settings(reply: MetaOutcome) -> Vec<(String, String)> {
    if let MetaOutcome::Settings { set, .. } = reply { set } else { Vec::new() }
}

impl Restorer<'_> {
    pub(super) fn list_manual(&mut self) -> Result<()> {
        let old = self.saved.query(&MetaOp::Settings).map(changed_settings).unwrap_or_default();
        let records = manual_records(self.saved);
        let missing = self.cluster.with_link(|link| {
            let new = changed_settings(link.meta(MetaOp::Settings)??);
            let mut missing = Vec::new();
            for (name, value) in &old {
                if settings::Setting::from_name(name).is_some_and(|own| own.value_in(&old) != own.value_in(&new)) {
                    missing.push((ManualKind::ClusterSetting, format!("{name}={value}")));
                }
            }
            for SavedRecord { kind, directory, file, attribute, value } in records {
                let ino = find(link, &directory, &file)?;
                let present = ino.map_or(Ok(None), |ino| files::xattr(link, ino, &attribute))?;
                let is_complete = |present: &[u8]| kind.has_name() || names_in(&value).is_subset(&names_in(present));
                if !present.is_some_and(|present| is_complete(&present)) {
                    missing.push((kind, if kind.has_name() { file } else { "*".into() }));
                }
            }
            Ok(missing)
        })?;
        for (kind, name) in missing {
            self.record(Kind::Manual(kind), &name, Ok(State::Manual));
        }
        Ok(())
    }
}
