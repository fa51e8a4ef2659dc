//! The packages of the workspace with their targets and dependencies, as cargo describes them.

use crate::step::{self, cargo};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub struct Workspace {
    pub packages: Vec<Package>,
}

#[derive(Debug, Default)]
pub struct Package {
    pub name: String,
    /// Relative to the root of the workspace.
    pub dir: PathBuf,
    pub targets: Vec<Target>,
    /// The packages of the workspace that its library and binaries use.
    pub dependencies: Vec<String>,
    /// Those that only its tests, examples and benchmarks use.
    pub dev_dependencies: Vec<String>,
}

#[derive(Debug)]
pub struct Target {
    pub kind: TargetKind,
    pub name: String,
    pub has_tests: bool,
    pub has_doc_tests: bool,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum TargetKind {
    Library,
    Binary,
    Test,
    Other,
}

/// Returns the output of `cargo metadata` for the workspace's own packages.
pub fn metadata(root: &Path) -> Result<Value, String> {
    let mut command = step::command(&cargo());
    command.args(["metadata", "--no-deps", "--format-version", "1"]).current_dir(root);
    let output = command.output().map_err(|e| format!("cargo metadata: {e}"))?;
    if !output.status.success() {
        return Err(format!("cargo metadata: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    serde_json::from_slice(&output.stdout).map_err(|e| format!("cargo metadata: {e}"))
}

impl Workspace {
    pub fn read(root: &Path) -> Result<Workspace, String> {
        let metadata = metadata(root)?;
        let root = Path::new(text(&metadata["workspace_root"]));
        let packages = elements(&metadata["packages"]).map(|package| Package::parse(root, package)).collect();
        Ok(Workspace { packages })
    }

    pub fn find(&self, name: &str) -> Option<&Package> {
        self.packages.iter().find(|package| package.name == name)
    }

    /// Returns the innermost package that contains a file.
    pub fn owner(&self, file: &Path) -> Option<&Package> {
        let owners = self.packages.iter().filter(|package| file.starts_with(&package.dir));
        owners.max_by_key(|package| package.dir.components().count())
    }

    /// Returns these packages, and all whose code or tests use them directly or indirectly.
    pub fn with_users<'a>(&'a self, mut used: BTreeSet<&'a str>) -> BTreeSet<&'a str> {
        let uses = |names: &[String], used: &BTreeSet<&str>| names.iter().any(|name| used.contains(name.as_str()));
        while let Some(user) =
            self.packages.iter().find(|package| !used.contains(&*package.name) && uses(&package.dependencies, &used))
        {
            used.insert(&user.name);
        }
        // A change that only reaches the tests of a package does not reach that package's users.
        let is_affected = |package: &&Package| used.contains(&*package.name) || uses(&package.dev_dependencies, &used);
        self.packages.iter().filter(is_affected).map(|package| package.name.as_str()).collect()
    }
}

impl Package {
    fn parse(root: &Path, description: &Value) -> Package {
        let dir = Path::new(text(&description["manifest_path"])).parent().unwrap_or(root);
        let mut package = Package {
            name: text(&description["name"]).into(),
            dir: dir.strip_prefix(root).unwrap_or(dir).into(),
            targets: elements(&description["targets"]).map(Target::parse).collect(),
            ..Package::default()
        };
        for dependency in elements(&description["dependencies"]).filter(|dependency| dependency["path"].is_string()) {
            let list = match dependency["kind"].as_str() {
                Some("dev") => &mut package.dev_dependencies,
                _ => &mut package.dependencies,
            };
            list.push(text(&dependency["name"]).into());
        }
        package
    }

    pub fn has_library(&self) -> bool {
        self.targets.iter().any(|target| target.kind == TargetKind::Library)
    }
}

impl Target {
    fn parse(description: &Value) -> Target {
        Target {
            kind: TargetKind::of(description),
            name: text(&description["name"]).into(),
            has_tests: description["test"] == true,
            has_doc_tests: description["doctest"] == true,
        }
    }
}

impl TargetKind {
    /// Returns the kind of a target in cargo's metadata or messages.
    pub fn of(description: &Value) -> TargetKind {
        match text(&description["kind"][0]) {
            "lib" => TargetKind::Library,
            "bin" => TargetKind::Binary,
            "test" => TargetKind::Test,
            _ => TargetKind::Other,
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, dependencies: &[&str], dev_dependencies: &[&str]) -> Package {
        Package {
            name: name.into(),
            dependencies: dependencies.iter().map(ToString::to_string).collect(),
            dev_dependencies: dev_dependencies.iter().map(ToString::to_string).collect(),
            ..Package::default()
        }
    }

    #[test]
    fn a_change_reaches_indirect_users_but_not_the_users_of_a_tester() {
        let packages = vec![
            package("indirect", &["direct"], &[]),
            package("direct", &["changed"], &[]),
            package("changed", &["below"], &[]),
            package("below", &[], &[]),
            package("tester", &[], &["indirect"]),
            package("above-tester", &["tester"], &[]),
        ];
        let workspace = Workspace { packages };
        assert_eq!(workspace.with_users(["changed"].into()), ["changed", "direct", "indirect", "tester"].into());
    }

    #[test]
    fn a_file_belongs_to_the_innermost_package() {
        let workspace = Workspace::read(&crate::root()).unwrap();
        let owner = |file: &str| workspace.owner(Path::new(file)).map(|package| package.name.as_str());
        assert_eq!(owner("bench/src/main.rs"), Some("bench"));
        assert_eq!(owner("bench/instructions/baseline.json"), Some("instructions"));
        assert_eq!(owner("crates/metadata/meta-state/src/lib.rs"), Some("meta-state"));
        assert_eq!(owner("README.md"), None);
    }
}
