//! Enforces the direction of dependencies: a crate may use no later subsystem and no higher layer than its own.

use crate::workspace;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The values of `package.metadata.layer` in the manifests under `crates`, lowest layer first. The test and tool packages
/// outside `crates` form the top layer, so no product crate may depend on them.
const LAYERS: [&str; 6] = ["base", "core", "data", "nodes", "ports", "binary"];
/// Layers that process input from peers, disks and users without performing I/O, and must not panic on it.
const DECIDING_LAYERS: [&str; 3] = ["core", "data", "nodes"];
/// Layers whose crates link `clippy.toml` to `xtask/clippy/LAYER.toml`, which forbids clocks and threads.
const LINTED_LAYERS: [&str; 2] = ["core", "data"];
/// The directories in `crates`, in the order in which they build on each other. The test and tool packages come after them.
const SUBSYSTEMS: [&str; 19] = [
    "base",
    "frontends",
    "chunks",
    "metadata",
    "client",
    "coordination",
    "volumes",
    "csnap",
    "library",
    "backup",
    "mirrors",
    "filesystem",
    "shares",
    "iscsi",
    "ha",
    "admin",
    "hosts",
    "integrations",
    "pstorage",
];
/// The `base` crates that `core` may use. None of them accesses a disk, the network or a clock.
const CORE_INTERNAL_DEPENDENCIES: [&str; 5] = ["types", "checksum", "marks", "wire", "block"];
/// The external crates that `core` may use. Their results depend only on their input. Of `jiff`, only civil
/// dates may be used; `xtask/clippy/core.toml` forbids its clock and time zones.
const CORE_EXTERNAL_DEPENDENCIES: [&str; 8] =
    ["bytes", "data-encoding", "jiff", "md-5", "postcard", "reed-solomon-simd", "serde", "thiserror"];
/// Crate and module names that are too vague to keep unrelated code out.
pub const VAGUE_NAMES: [&str; 5] = ["util", "utils", "common", "misc", "helpers"];

/// A workspace member.
#[derive(Debug, Clone)]
struct Package {
    name: String,
    /// Relative to the root of the workspace.
    dir: PathBuf,
    /// An index into [`LAYERS`], or its length for the tool layer.
    layer: usize,
    /// An index into [`SUBSYSTEMS`], or its length for a test or tool package.
    subsystem: usize,
    /// Dependencies within the workspace, including dev-dependencies.
    internal: Vec<String>,
    /// External dependencies, excluding dev-dependencies.
    external: Vec<String>,
}

/// Returns one message per violation, and the directories of the crates in the [`DECIDING_LAYERS`].
pub fn run(root: &Path) -> (Vec<String>, Vec<PathBuf>) {
    let packages = match read_workspace(root) {
        Ok(packages) => packages,
        Err(e) => return (vec![e], Vec::new()),
    };
    let mut problems = check(&packages);
    problems.extend(packages.iter().filter_map(|p| check_lints(root, p)));
    let deciding = packages.into_iter().filter(|p| DECIDING_LAYERS.contains(&layer_name(p.layer)));
    (problems, deciding.map(|p| p.dir).collect())
}

fn layer_name(layer: usize) -> &'static str {
    LAYERS.get(layer).copied().unwrap_or("tools")
}

fn check_lints(root: &Path, p: &Package) -> Option<String> {
    let layer = Some(layer_name(p.layer)).filter(|name| LINTED_LAYERS.contains(name))?;
    let (link, rules) = (p.dir.join("clippy.toml"), format!("xtask/clippy/{layer}.toml"));
    let resolve = |path: &Path| root.join(path).canonicalize().ok();
    let is_linked = resolve(&link).is_some_and(|target| Some(target) == resolve(Path::new(&rules)));
    (!is_linked).then(|| format!("{} must link to {rules}, which lists the calls that are forbidden", link.display()))
}

fn read_workspace(root: &Path) -> Result<Vec<Package>, String> {
    let all = workspace::metadata(root)?;
    let root = root.canonicalize().map_err(|e| format!("{}: {e}", root.display()))?;
    all["packages"].as_array().into_iter().flatten().map(|p| parse_package(&root, p)).collect()
}

fn parse_package(root: &Path, p: &Value) -> Result<Package, String> {
    let name = p["name"].as_str().unwrap_or_default().to_string();
    let manifest = Path::new(p["manifest_path"].as_str().unwrap_or_default());
    let dir = manifest.strip_prefix(root).unwrap_or(manifest).parent().unwrap_or(root).to_path_buf();
    let declared = LAYERS.iter().position(|layer| p["metadata"]["layer"] == *layer);
    let layer = if dir.starts_with("crates") { declared } else { Some(LAYERS.len()) };
    let layer = layer.filter(|_| dir.ends_with(&name)).ok_or_else(|| {
        format!(
            "{}: a crate belongs in crates/SUBSYSTEM/{name}, and sets `metadata.layer` in [package] to one of: {}",
            dir.display(),
            LAYERS.join(", ")
        )
    })?;
    let subsystem = match dir.strip_prefix("crates") {
        Ok(inside) => SUBSYSTEMS
            .iter()
            .position(|subsystem| inside.starts_with(subsystem))
            .ok_or_else(|| format!("{}: add the subsystem to the order in xtask/src/layers.rs", dir.display()))?,
        Err(_) => SUBSYSTEMS.len(),
    };
    let (mut internal, mut external) = (Vec::new(), Vec::new());
    for d in p["dependencies"].as_array().into_iter().flatten() {
        let to = d["name"].as_str().unwrap_or_default().to_string();
        if d["path"].is_string() {
            internal.push(to);
        } else if d["kind"].as_str() != Some("dev") {
            external.push(to);
        }
    }
    Ok(Package { name, dir, layer, subsystem, internal, external })
}

fn check(packages: &[Package]) -> Vec<String> {
    let mut problems = Vec::new();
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
            if t.layer > p.layer {
                problems.push(format!(
                    "{} ({}) uses {to} ({}): a crate may not depend on a higher layer; move the shared code down",
                    p.name,
                    layer_name(p.layer),
                    layer_name(t.layer)
                ));
            } else if t.subsystem > p.subsystem {
                problems.push(format!(
                    "{} uses {}, which is in a later subsystem; move the shared code down, or pass it in through a trait",
                    p.dir.display(),
                    t.dir.display()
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
        Package {
            name: name.into(),
            dir: name.into(),
            layer,
            subsystem: layer,
            internal: own(internal),
            external: own(external),
        }
    }

    #[test]
    fn only_downward_dependencies_are_allowed() {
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
        all[0].internal.push("discovery".into());
        all.push(Package { subsystem: 1, ..p("discovery", 0, &[], &[]) });
        all[2].internal.push("replica".into());
        all[3].internal.push("host".into());
        all[3].external.push("tokio".into());
        all[5].internal.push("xtask".into());
        all.push(p("common", 0, &["gone"], &[]));
        let problems = check(&all);
        let expected = [
            "types uses discovery, which is in a later subsystem",
            "host (base) uses replica (core)",
            "replica (core) uses host",
            "replica (core) uses tokio",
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
        assert_eq!((wire.layer, wire.subsystem), (0, 0));
        assert!(
            wire.internal.contains(&"types".to_string()) && wire.external.contains(&"postcard".to_string()),
            "{wire:?}"
        );
        assert!(packages.iter().any(|p| p.name == "xtask" && p.layer == LAYERS.len()));
        let mut replica = packages.iter().find(|p| p.name == "replica").unwrap().clone();
        assert_eq!(check_lints(&crate::root(), &replica), None);
        replica.dir = wire.dir.clone();
        assert!(check_lints(&crate::root(), &replica).is_some());
    }
}
