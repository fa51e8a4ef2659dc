//! Lists the definitions that the cluster lacks, and that a restore leaves to the administrator.

use super::{Kind, ManualKind, Restorer, SavedMetadata, State};
use crate::Result;
use session::files::{self, ROOT};
use session::records::find;
use wire::attributes::Entry;
use wire::names::{MetaOp, MetaOutcome};
use wire::settings;

/// A record in the saved metadata.
struct SavedRecord {
    kind: ManualKind,
    directory: String,
    file: String,
    attribute: String,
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
                    let attribute = String::from_utf8_lossy(&attribute).into_owned();
                    all.push(SavedRecord { kind, directory: directory.clone(), file: file.clone(), attribute });
                }
            }
        }
    }
    all.sort_by_key(|record| record.kind);
    all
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
            for SavedRecord { kind, directory, file, attribute } in records {
                let ino = find(link, &directory, &file)?;
                if ino.map_or(Ok(None), |ino| files::xattr(link, ino, &attribute))?.is_none() {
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
