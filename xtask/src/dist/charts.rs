//! The Helm charts as archives. Packaging replaces the symbolic links through which they share files.

use super::VERSION;
use super::files::run_tool;
use std::path::{Path, PathBuf};
use std::process::Command;

const CHARTS: [&str; 2] = ["pstorage", "pstorage-csi"];

/// Returns the paths of the archives.
pub fn build(root: &Path, out: &Path) -> Result<[PathBuf; 2], String> {
    let private = root.join("target/kubernetes/bin/helm");
    let mut helm = Command::new(if private.exists() { private } else { "helm".into() });
    helm.arg("package").args(CHARTS.map(|chart| root.join("package/helm").join(chart)));
    run_tool(helm.arg("--destination").arg(out))?;
    Ok(CHARTS.map(|chart| out.join(format!("{chart}-{VERSION}.tgz"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_charts_name_this_version() {
        for name in CHARTS {
            let chart = std::fs::read_to_string(crate::root().join(format!("package/helm/{name}/Chart.yaml"))).unwrap();
            assert!(chart.contains(&format!("\nversion: {VERSION}\nappVersion: {VERSION}\n")), "{chart}");
        }
    }
}
