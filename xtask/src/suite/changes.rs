//! Finds the crates that a change in the repository can affect.

use crate::dist::files::run_tool;
use crate::workspace::Workspace;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// These affect the build of every crate.
const BUILD_FILES: [&str; 4] = ["Cargo.toml", "Cargo.lock", ".cargo/config.toml", "xtask/compile"];
/// Directories of a crate that its users do not compile.
const PRIVATE_DIRS: [&str; 3] = ["tests", "examples", "benches"];

/// Returns the files that differ from the commit `since`. Without it, they are the uncommitted ones, or else those of the last commit.
pub fn changed_files(root: &Path, since: Option<&str>) -> Result<Vec<String>, String> {
    let differences = |commit| git(root, &["diff", "--name-only", "--no-renames", "-z", commit, "--"]);
    let mut files = differences(since.unwrap_or("HEAD"))?;
    files.extend(git(root, &["ls-files", "--others", "--exclude-standard", "-z"])?);
    if files.is_empty() && since.is_none() {
        let remedy = "nothing is uncommitted, and this clone lacks the previous commit; run `cargo xtask test CRATE`";
        return differences("HEAD^").map_err(|_| remedy.into());
    }
    Ok(files)
}

/// Returns the crates to which these files belong, and their users.
pub fn affected_packages<'a>(root: &Path, workspace: &'a Workspace, files: &[String]) -> BTreeSet<&'a str> {
    if files.iter().any(|file| BUILD_FILES.contains(&file.as_str())) {
        return workspace.packages.iter().map(|package| package.name.as_str()).collect();
    }
    let mut files = files.to_vec();
    files.extend(readers(root, &files));
    let mut shared = BTreeSet::new();
    let mut private = BTreeSet::new();
    for file in files.iter().map(Path::new) {
        let Some(package) = workspace.owner(file) else { continue };
        if PRIVATE_DIRS.iter().any(|dir| file.starts_with(package.dir.join(dir))) {
            private.insert(package.name.as_str());
        } else {
            shared.insert(package.name.as_str());
        }
    }
    &workspace.with_users(shared) | &private
}

/// Returns the source files that name one of these files by its path, as they do to include a systemd unit or a shared test module.
fn readers(root: &Path, files: &[String]) -> Vec<String> {
    // The paths are relative to the including file, so only their ends are known.
    let pattern = |file: &String| {
        let components = Vec::from_iter(file.split('/'));
        format!("-e/{}\"", components[components.len().saturating_sub(3)..].join("/"))
    };
    let patterns = Vec::from_iter(files.iter().map(pattern));
    if patterns.is_empty() {
        return Vec::new();
    }
    let mut args = vec!["grep", "--files-with-matches", "--fixed-strings", "-z"];
    args.extend(patterns.iter().map(String::as_str));
    args.extend(["--", "*.rs"]);
    // The command fails if nothing matches.
    git(root, &args).unwrap_or_default()
}

fn git(root: &Path, args: &[&str]) -> Result<Vec<String>, String> {
    let output = run_tool(Command::new("git").args(args).current_dir(root))?;
    Ok(output.split_terminator('\0').map(String::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dist::files::{recreate_dir, write};
    use crate::workspace::Package;

    #[test]
    fn changes_select_their_crates_and_the_users_of_what_is_shared() {
        let root = std::env::temp_dir().join(format!("xtask-changes-{}", std::process::id()));
        let package = |name: &str, dependencies: &[&str]| Package {
            name: name.into(),
            dir: name.into(),
            dependencies: dependencies.iter().map(ToString::to_string).collect(),
            ..Package::default()
        };
        let workspace = Workspace { packages: vec![package("low", &[]), package("high", &["low"])] };
        let edit = |file: &str, text: &str| write(&root.join(file), text, 0o644).unwrap();
        let commit = || {
            git(&root, &["add", "."]).unwrap();
            git(&root, &["-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-m", "Change"])
                .unwrap();
        };
        let affected =
            |since| Vec::from_iter(affected_packages(&root, &workspace, &changed_files(&root, since).unwrap()));
        recreate_dir(&root).unwrap();
        git(&root, &["init"]).unwrap();
        edit("high/src/lib.rs", r#"include_str!("../../package/unit.service")"#);
        edit("high/tests/a.rs", r#"#[path = "../../low/tests/shared/mock.rs"]"#);
        commit();
        assert!(changed_files(&root, None).unwrap_err().contains("lacks the previous commit"));

        edit("README.md", "");
        assert_eq!(affected(None), [""; 0]);
        edit("low/tests/a test.rs", "");
        assert_eq!(affected(None), ["low"]);
        commit();
        assert_eq!(affected(None), ["low"]);
        edit("package/unit.service", "");
        assert_eq!(affected(None), ["high"]);
        assert_eq!(affected(Some("HEAD^")), ["high", "low"]);
        commit();
        edit("low/src/lib.rs", "");
        assert_eq!(affected(None), ["high", "low"]);
        commit();
        edit("low/tests/shared/mock.rs", "");
        assert_eq!(affected(None), ["high", "low"]);
        commit();
        edit("Cargo.lock", "");
        assert_eq!(affected(None), ["high", "low"]);
        assert!(changed_files(&root, Some("no-such-commit")).unwrap_err().contains("no-such-commit"));
        std::fs::remove_dir_all(&root).unwrap();
    }
}
