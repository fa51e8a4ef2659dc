//! Opens what a host of each release since 0.4 has stored: its servers' directories, its configuration and a backup target.
//! The commands must print the same values as those of that release. Records that they rewrite must get the same bytes.

use crate::observed::Observed;
use crate::script::Hosts;
use crate::{recorded, records, scenario};
use anyhow::Result;
use std::fs;
use std::path::Path;

#[test]
fn the_records_of_each_release_are_read_and_rewritten_unchanged() -> Result<()> {
    if !scenario::can_run() {
        return Ok(());
    }
    for file in fs::read_dir(recorded::path("stored"))? {
        let file = file?;
        if let Some(release) = file.file_name().to_string_lossy().strip_suffix(".tar.gz") {
            observe(&file.path())?.assert_covers(&recorded::read(&format!("stored/{release}.txt")));
        }
    }
    Ok(())
}

pub fn write_archive(archive: &Path) -> Result<()> {
    let mut hosts = Hosts::new("archive", 2)?;
    hosts.run("create.sh")?;
    hosts.run("archive.sh")?;
    fs::copy(hosts.output("host.tar.gz"), archive)?;
    Ok(())
}

pub fn observe(archive: &Path) -> Result<Observed> {
    let mut hosts = Hosts::new("stored", 1)?;
    fs::copy(archive, hosts.output("host.tar.gz"))?;
    hosts.run("read.sh")?;
    let mut observed = Observed::default();
    for (source, value) in hosts.values()? {
        observed.add_values(&source, "", &value);
    }
    let opened = records::read(&hosts.output("opened.metadata"))?;
    for record in records::read(&hosts.output("rewritten.metadata"))? {
        let source = format!("/{}/{} {}", record.directory, record.file, record.attribute);
        if opened.contains(&record) {
            observed.add(&source, &record.value.escape_ascii().to_string().replace("\\\"", "\""));
        } else {
            // It has a new time or a list of changes, so its other values are compared one by one.
            observed.add_values(&source, "", &serde_json::from_slice(&record.value).unwrap_or_default());
        }
    }
    Ok(observed)
}
