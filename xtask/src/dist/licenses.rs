//! The licences of the libraries in the binary.

use super::files::run_tool;
use crate::step::{self, cargo};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Returns the names, licences and notices of the crates linked into the binary. Identical texts appear once.
pub fn notices(root: &Path) -> Result<String, String> {
    let tree = ["tree", "-p", "pstorage", "-e", "normal", "--prefix", "none", "--format", "{p}", "--locked"];
    let tree = run_tool(step::command(&cargo()).args(tree).current_dir(root))?;
    let linked: BTreeSet<(&str, &str)> =
        tree.lines().filter_map(|l| l.split_once(" v")).map(|(n, v)| (n, v.split(' ').next().unwrap_or(v))).collect();
    let metadata =
        run_tool(step::command(&cargo()).args(["metadata", "--format-version=1", "--locked"]).current_dir(root))?;
    let metadata: Value = serde_json::from_str(&metadata).map_err(|e| format!("cargo metadata: {e}"))?;
    let mut names = String::new();
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for p in metadata["packages"].as_array().into_iter().flatten().filter(|p| !p["source"].is_null()) {
        let field = |name: &str| p[name].as_str().unwrap_or_default();
        if !linked.contains(&(field("name"), field("version"))) {
            continue;
        }
        let name = format!("{} {}", field("name"), field("version"));
        names.push_str(&format!("{name}: {}\n", field("license")));
        let dir = Path::new(field("manifest_path")).parent().map(Path::to_path_buf).unwrap_or_default();
        for entry in std::fs::read_dir(&dir).into_iter().flatten().flatten() {
            let file = entry.file_name().to_string_lossy().to_uppercase();
            let legal = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|l| file.starts_with(l));
            if let (true, Ok(text)) = (legal, std::fs::read_to_string(entry.path())) {
                texts.entry(text.trim().to_owned()).or_default().push(name.clone());
            }
        }
    }
    let texts = texts.iter().map(|(text, crates)| format!("\n{}\n{}\n\n{text}\n", "=".repeat(80), crates.join(", ")));
    Ok(names + &texts.collect::<String>())
}
