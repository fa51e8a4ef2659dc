//! Ends the running tests after Ctrl-C. They are in process groups of their own, so the terminal's signal does not reach them.

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Returns a flag that SIGINT and SIGTERM set. A second signal ends the process.
pub fn watch() -> Result<Arc<AtomicBool>, String> {
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        let describe = |e| format!("failed to install a signal handler: {e}");
        flag::register_conditional_default(signal, is_interrupted.clone()).map_err(describe)?;
        flag::register(signal, is_interrupted.clone()).map_err(describe)?;
    }
    Ok(is_interrupted)
}

/// Kills all processes that this one has started, directly or indirectly.
pub fn kill_descendants() {
    let processes = processes_with_parents();
    let mut family = vec![std::process::id()];
    while let Some((child, _)) = processes.iter().find(|(id, parent)| family.contains(parent) && !family.contains(id)) {
        family.push(*child);
    }
    // It fails if a process has ended by itself.
    _ = Command::new("kill").arg("-9").args(family[1..].iter().map(u32::to_string)).stderr(Stdio::null()).status();
}

fn processes_with_parents() -> Vec<(u32, u32)> {
    let read = |entry: std::fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let status = std::fs::read_to_string(entry.path().join("status")).ok()?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()?;
        Some((id, parent))
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect()
}
