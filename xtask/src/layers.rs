//! Enforces the crate layering: a crate may depend on lower layers, and on its own layer only as listed here.

use crate::step::cargo;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// Directories under `crates`, lowest layer first.
const LAYERS: [&str; 6] = ["base", "core", "data", "nodes", "ports", "sim"];
/// Directories of the test and tool packages, which form the top layer. No product crate may depend on them.
const TOOL_DIRS: [&str; 8] =
    ["tests/testkit", "tests/e2e", "tests/ha-check", "tests/guest", "bench", "bench/instructions", "fuzz", "xtask"];
/// Allowed dependencies within one layer, as (dependent, dependency).
const SAME_LAYER_DEPENDENCIES: &[(&str, &str)] = &[
    ("wire", "types"),
    ("wire", "checksum"),
    ("host", "types"),
    ("host", "wire"),
    ("trust", "types"),
    ("trust", "wire"),
    ("net", "types"),
    ("net", "wire"),
    ("net", "host"),
    ("discovery", "host"),
    ("discovery", "input"),
    ("net", "trust"),
    ("chunk-store", "journal"),
    ("meta", "consensus"),
    ("iscsi", "gateway"),
    ("volume", "client"),
    ("connect", "gateway"),
    ("daemon", "connect"),
    ("daemon", "terminal"),
    ("daemon", "gateway"),
    ("overview", "connect"),
    ("overview", "dashboard"),
    ("overview", "ha-cli"),
    ("overview", "terminal"),
    ("pstorage", "overview"),
    ("pstorage", "daemon"),
    ("pstorage", "terminal"),
    ("pstorage", "connect"),
    ("pstorage", "dashboard"),
    ("pstorage", "gateway"),
    ("pstorage", "nbd"),
    ("pstorage", "iscsi"),
    ("pstorage", "vhost-user"),
    ("pstorage", "blockdev"),
    ("pstorage", "disk-image"),
    // A mount joins the FUSE protocol to the client, and the command-line tool starts it.
    ("mount", "fuse"),
    ("pstorage", "fuse"),
    ("pstorage", "mount"),
    ("pstorage", "ha-cli"),
    ("ha-cli", "cib"),
    ("ha-cli", "connect"),
    ("ha-cli", "ha-exec"),
    ("ha-cli", "terminal"),
    ("pstorage", "ha-exec"),
    ("ha-exec", "agentd"),
    ("ha-exec", "blockdev"),
    ("ha-exec", "connect"),
    ("nbd", "gateway"),
    ("agentd", "gateway"),
    ("pstorage", "agentd"),
    ("vhost-user", "gateway"),
    ("blockdev", "fuse"),
    ("blockdev", "gateway"),
    ("blockdev", "nbd"),
    ("e2e", "testkit"),
    ("e2e", "guest"),
    ("bench", "testkit"),
];
/// The `base` crates that `core` may use. None of them accesses a disk, the network or a clock.
const CORE_INTERNAL_DEPENDENCIES: [&str; 5] = ["types", "checksum", "marks", "wire", "block"];
/// The external crates that `core` may use. Their results depend only on their input.
const CORE_EXTERNAL_DEPENDENCIES: [&str; 4] = ["bytes", "postcard", "serde", "thiserror"];
/// Crate and module names that are too vague to keep unrelated code out.
pub const VAGUE_NAMES: [&str; 5] = ["util", "utils", "common", "misc", "helpers"];

/// A workspace member.
#[derive(Debug, Clone)]
struct Package {
    name: String,
    /// An index into [`LAYERS`], or its length for the tool layer.
    layer: usize,
    /// Dependencies within the workspace, including dev-dependencies.
    internal: Vec<String>,
    /// External dependencies, excluding dev-dependencies.
    external: Vec<String>,
}

/// Returns one message per violation.
pub fn run(root: &Path) -> Vec<String> {
    match read_workspace(root) {
        Ok(packages) => check(&packages),
        Err(e) => vec![e],
    }
}

fn read_workspace(root: &Path) -> Result<Vec<Package>, String> {
    let out = Command::new(cargo())
        .args(["metadata", "--no-deps", "--format-version", "1"])
        .current_dir(root)
        .output()
        .map_err(|e| format!("cargo metadata: {e}"))?;
    if !out.status.success() {
        return Err(format!("cargo metadata: {}", String::from_utf8_lossy(&out.stderr).trim()));
    }
    let all: Value = serde_json::from_slice(&out.stdout).map_err(|e| format!("cargo metadata: {e}"))?;
    let root = root.canonicalize().map_err(|e| format!("{}: {e}", root.display()))?;
    all["packages"].as_array().into_iter().flatten().map(|p| parse_package(&root, p)).collect()
}

fn parse_package(root: &Path, p: &Value) -> Result<Package, String> {
    let name = p["name"].as_str().unwrap_or_default().to_string();
    let manifest = Path::new(p["manifest_path"].as_str().unwrap_or_default());
    let path = manifest.strip_prefix(root).unwrap_or(manifest);
    let parts: Vec<&str> = path.iter().filter_map(|s| s.to_str()).collect();
    let layer = match parts[..] {
        ["crates", layer, dir, "Cargo.toml"] if dir == name => LAYERS.iter().position(|f| *f == layer),
        ["crates", "ports", "cli", "Cargo.toml"] if name == "pstorage" => LAYERS.iter().position(|f| *f == "ports"),
        ["crates", dir, "Cargo.toml"] if dir == name => LAYERS.iter().position(|f| *f == dir),
        [.., dir, "Cargo.toml"] if dir == name && TOOL_DIRS.iter().any(|dir| path.parent() == Some(Path::new(dir))) => {
            Some(LAYERS.len())
        }
        _ => None,
    };
    let layer = layer.ok_or_else(|| {
        format!(
            "{}: package is not in any layer; move it to crates/LAYER/{name}, where LAYER is one of: {}",
            path.display(),
            LAYERS.join(", ")
        )
    })?;
    let (mut internal, mut external) = (Vec::new(), Vec::new());
    for d in p["dependencies"].as_array().into_iter().flatten() {
        let to = d["name"].as_str().unwrap_or_default().to_string();
        if d["path"].is_string() {
            internal.push(to);
        } else if d["kind"].as_str() != Some("dev") {
            external.push(to);
        }
    }
    Ok(Package { name, layer, internal, external })
}

fn check(packages: &[Package]) -> Vec<String> {
    let mut problems = Vec::new();
    let layer_name = |f: usize| LAYERS.get(f).copied().unwrap_or("tools");
    let core = LAYERS.iter().position(|f| *f == "core");
    for p in packages {
        if VAGUE_NAMES.contains(&p.name.as_str()) {
            problems.push(format!("crate {}: name is too vague; name the crate after what it contains", p.name));
        }
        for to in &p.internal {
            let Some(t) = packages.iter().find(|t| t.name == *to) else {
                problems.push(format!("{} uses {to}, which is not a workspace member", p.name));
                continue;
            };
            let listed = SAME_LAYER_DEPENDENCIES.contains(&(p.name.as_str(), to.as_str()));
            if t.layer > p.layer || (t.layer == p.layer && !listed) {
                problems.push(format!(
                    "{} ({}) uses {to} ({}): a crate may only depend on lower layers; move the shared code down, \
                     or add a dependency within one layer to xtask/src/layers.rs",
                    p.name,
                    layer_name(p.layer),
                    layer_name(t.layer)
                ));
            }
            if Some(p.layer) == core && t.layer < p.layer && !CORE_INTERNAL_DEPENDENCIES.contains(&to.as_str()) {
                let allowed = CORE_INTERNAL_DEPENDENCIES.join(", ");
                problems.push(format!(
                    "{} (core) uses {to}: core crates must not perform I/O and may only use {allowed}",
                    p.name
                ));
            }
        }
        if Some(p.layer) == core {
            for to in p.external.iter().filter(|o| !CORE_EXTERNAL_DEPENDENCIES.contains(&o.as_str())) {
                let allowed = CORE_EXTERNAL_DEPENDENCIES.join(", ");
                problems.push(format!(
                    "{} (core) uses {to}: the only external crates allowed in core are {allowed}",
                    p.name
                ));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    fn p(name: &str, layer: usize, internal: &[&str], external: &[&str]) -> Package {
        let own = |l: &[&str]| l.iter().map(|s| s.to_string()).collect();
        Package { name: name.into(), layer, internal: own(internal), external: own(external) }
    }

    #[test]
    fn only_downward_and_listed_dependencies_are_allowed() {
        let mut all = vec![
            p("types", 0, &[], &["serde"]),
            p("wire", 0, &["types"], &[]),
            p("host", 0, &["wire"], &["libc"]),
            p("replica", 1, &["types", "wire"], &["serde"]),
            p("journal", 2, &["host"], &[]),
            p("chunk-store", 2, &["journal", "replica"], &[]),
            p("xtask", 6, &["types"], &["serde_json"]),
        ];
        assert_eq!(check(&all), [""; 0]);
        all[0].internal.push("wire".into());
        all[2].internal.push("replica".into());
        all[3].internal.push("host".into());
        all[3].external.push("tokio".into());
        all[4].internal.push("chunk-store".into());
        all[5].internal.push("xtask".into());
        all.push(p("common", 0, &["gone"], &[]));
        let problems = check(&all);
        let expected = [
            "types (base) uses wire (base)",
            "host (base) uses replica (core)",
            "replica (core) uses host",
            "replica (core) uses tokio",
            "journal (data) uses chunk-store (data)",
            "chunk-store (data) uses xtask (tools)",
            "crate common",
            "common uses gone",
        ];
        assert_eq!(problems.len(), expected.len(), "{problems:#?}");
        for (w, e) in problems.iter().zip(expected) {
            assert!(w.starts_with(e), "`{w}` does not start with `{e}`");
        }
    }

    #[test]
    fn the_workspace_is_read() {
        let packages = read_workspace(&crate::root()).unwrap();
        let wire = packages.iter().find(|p| p.name == "wire").unwrap();
        assert_eq!(wire.layer, 0);
        assert!(
            wire.internal.contains(&"types".to_string()) && wire.external.contains(&"postcard".to_string()),
            "{wire:?}"
        );
        assert!(packages.iter().any(|p| p.name == "xtask" && p.layer == LAYERS.len()));
    }
}
