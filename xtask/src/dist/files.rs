//! File operations and external tools, with errors that name the path or the tool.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

pub fn run_tool(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().display().to_string();
    let out = command.output().map_err(|e| format!("failed to run {name}: {e}"))?;
    if !out.status.success() {
        return Err(format!("{name} failed: {}: {}", out.status, String::from_utf8_lossy(&out.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}
pub fn create_dir(dir: &Path) -> Result<(), String> {
    std::fs::create_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))
}
pub fn write(path: &Path, contents: impl AsRef<[u8]>, mode: u32) -> Result<(), String> {
    let fail = |e: std::io::Error| format!("{}: {e}", path.display());
    create_dir(path.parent().unwrap_or(path))?;
    std::fs::write(path, contents).map_err(fail)?;
    std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).map_err(fail)
}
pub fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|e| format!("{}: {e}", path.display()))
}
/// Compresses a file reproducibly, without its name or timestamp.
pub fn compress(path: &Path) -> Result<(), String> {
    run_tool(Command::new("gzip").args(["-9nf"]).arg(path)).map(drop)
}

/// Creates an empty directory, and deletes what was there.
pub fn recreate_dir(dir: &Path) -> Result<(), String> {
    if dir.exists() {
        std::fs::remove_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
    }
    create_dir(dir)
}
pub fn read_text(path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()))
}
pub fn link(path: &Path, target: &str) -> Result<(), String> {
    create_dir(path.parent().unwrap_or(path))?;
    symlink(target, path).map_err(|e| format!("{}: {e}", path.display()))
}
/// Returns the names in a directory.
pub fn list(dir: &Path) -> Result<Vec<String>, String> {
    let entries = std::fs::read_dir(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
    Ok(entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}
/// Returns the sorted relative paths below `dir` that match a `find` expression.
pub fn find(dir: &Path, expression: &[&str]) -> Result<Vec<String>, String> {
    let found = run_tool(Command::new("find").arg(".").args(expression).current_dir(dir))?;
    let mut paths: Vec<String> = found.lines().map(|path| path.trim_start_matches("./").into()).collect();
    paths.sort();
    Ok(paths)
}
/// Returns the SHA-256 of a file in hexadecimal digits.
pub fn sha256(file: &Path) -> Result<String, String> {
    let line = run_tool(Command::new("sha256sum").arg(file))?;
    Ok(line.split(' ').next().unwrap_or_default().into())
}
