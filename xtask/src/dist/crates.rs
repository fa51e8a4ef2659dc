//! Finds the crates from registries that are linked into the binary. Build scripts, macros and tests add none.

use super::files::{read_text, run_tool};
use crate::arch::Arch;
use crate::step::{self, cargo};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub struct Crate {
    pub name: String,
    pub version: String,
    /// An SPDX expression.
    pub license: String,
    /// The SHA-256 of its archive.
    pub checksum: String,
    /// The directory of its source.
    pub dir: PathBuf,
}

/// Returns the crates in the order of their names.
pub fn linked(root: &Path, arch: Arch) -> Result<Vec<Crate>, String> {
    let target = arch.rust_target();
    let run = |args: &str| run_tool(step::command(&cargo()).args(args.split(' ')).arg("--locked").current_dir(root));
    let tree =
        run(&format!("tree -p pstorage -e normal,no-proc-macro --prefix none --format {{p}} --target {target}"))?;
    let linked: BTreeSet<(&str, &str)> =
        tree.lines().filter_map(|l| l.split_once(" v")).map(|(n, v)| (n, v.split(' ').next().unwrap_or(v))).collect();
    let metadata = run(&format!("metadata --format-version=1 --filter-platform {target}"))?;
    let metadata: Value = serde_json::from_str(&metadata).map_err(|e| format!("cargo metadata: {e}"))?;
    let (lock, mut crates) = (read_text(&root.join("Cargo.lock"))?, Vec::new());
    for package in metadata["packages"].as_array().into_iter().flatten().filter(|p| !p["source"].is_null()) {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let (name, version) = (field("name"), field("version"));
        if linked.contains(&(name, version)) {
            let missing = |what| format!("{name} {version} has no {what}");
            crates.push(Crate {
                name: name.into(),
                version: version.into(),
                license: package["license"].as_str().map(to_spdx).ok_or(missing("licence in its manifest"))?,
                checksum: checksum(&lock, name, version).ok_or(missing("checksum in Cargo.lock"))?.into(),
                dir: Path::new(field("manifest_path")).with_file_name(""),
            });
        }
    }
    crates.sort_by(|a, b| (&a.name, &a.version).cmp(&(&b.name, &b.version)));
    Ok(crates)
}

/// Older manifests separate a choice of licences with slashes.
fn to_spdx(license: &str) -> String {
    Vec::from_iter(license.split('/').map(str::trim)).join(" OR ").replace(" or ", " OR ")
}

fn checksum<'a>(lock: &'a str, name: &str, version: &str) -> Option<&'a str> {
    let (_, rest) = lock.split_once(&format!("\nname = \"{name}\"\nversion = \"{version}\"\n"))?;
    let mut entry = rest.lines().take_while(|line| !line.is_empty());
    entry.find_map(|line| line.strip_prefix("checksum = \"")?.strip_suffix('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn licences_become_spdx_expressions() {
        for license in ["MIT/Apache-2.0", "MIT / Apache-2.0", "MIT or Apache-2.0", "MIT OR Apache-2.0"] {
            assert_eq!(to_spdx(license), "MIT OR Apache-2.0");
        }
    }

    #[test]
    fn a_checksum_belongs_to_one_version() {
        let lock = "[[package]]\nname = \"a\"\nversion = \"1.0.0\"\n\n\
                    [[package]]\nname = \"a\"\nversion = \"2.0.0\"\nsource = \"s\"\nchecksum = \"ff\"\n";
        assert_eq!(["1.0.0", "2.0.0", "3.0.0"].map(|version| checksum(lock, "a", version)), [None, Some("ff"), None]);
    }
}
