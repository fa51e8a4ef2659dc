//! The Helm charts as archives, without the symbolic links through which they share files.

use super::files::{read_text, recreate_dir, run_tool, write};
use super::{LOCAL_IMAGE, VERSION};
use std::path::{Path, PathBuf};
use std::process::Command;

pub const CHARTS: [&str; 2] = ["pstorage", "pstorage-csi"];

pub fn helm(root: &Path) -> PathBuf {
    let private = root.join("target/kubernetes/bin/helm");
    if private.exists() { private } else { "helm".into() }
}

pub fn archive(out: &Path, chart: &str) -> PathBuf {
    out.join(format!("{chart}-{VERSION}.tgz"))
}

/// Returns the paths of the archives. Their default image is `image_name`.
pub fn build(root: &Path, out: &Path, image_name: &str) -> Result<[PathBuf; 2], String> {
    let stage = out.with_extension("work").join("charts");
    recreate_dir(&stage)?;
    for chart in CHARTS {
        run_tool(Command::new("cp").arg("-rL").arg(root.join("package/helm").join(chart)).arg(&stage))?;
        let values = stage.join(chart).join("values.yaml");
        write(&values, with_image(&read_text(&values)?, image_name), 0o644)?;
        run_tool(Command::new(helm(root)).arg("package").arg(stage.join(chart)).arg("--destination").arg(out))?;
    }
    Ok(CHARTS.map(|chart| archive(out, chart)))
}

fn with_image(values: &str, name: &str) -> String {
    values.replace(&format!("repository: {LOCAL_IMAGE}\n"), &format!("repository: {name}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_published_chart_names_the_published_image() {
        for name in CHARTS {
            let values = read_text(&crate::root().join(format!("package/helm/{name}/values.yaml"))).unwrap();
            let values = with_image(&values, "ghcr.io/a/b");
            assert!(values.contains("\n  repository: ghcr.io/a/b\n") && !values.contains(LOCAL_IMAGE), "{values}");
        }
    }

    #[test]
    fn the_charts_name_this_version() {
        for name in CHARTS {
            let chart = std::fs::read_to_string(crate::root().join(format!("package/helm/{name}/Chart.yaml"))).unwrap();
            assert!(chart.contains(&format!("\nversion: {VERSION}\nappVersion: {VERSION}\n")), "{chart}");
        }
    }
}
