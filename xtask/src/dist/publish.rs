//! `cargo xtask publish`: builds a release, and uploads it under the address of a GitHub repository.

use super::files::{recreate_dir, run_tool};
use super::{VERSION, build_all, charts, require};
use crate::setup;
use std::path::{Path, PathBuf};
use std::process::Command;

const REGISTRY: &str = "ghcr.io";

#[derive(clap::Args, Debug)]
#[group(id = "publish")]
pub struct Options {
    /// The repository on GitHub. GH_TOKEN must have the rights to write its releases and packages
    #[arg(long, value_name = "OWNER/NAME")]
    repository: String,
    /// The tag of the release, which must be `v` and the workspace's version
    #[arg(long)]
    tag: String,
    /// Build the files, but only print the commands that would upload them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    build: super::Options,
}

impl Options {
    fn check(&self) -> Result<(), String> {
        let is_name =
            |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        if !self.repository.split_once('/').is_some_and(|(owner, name)| is_name(owner) && is_name(name)) {
            Err(format!("`{}` is not of the form OWNER/NAME", self.repository))
        } else if self.tag != format!("v{VERSION}") {
            Err(format!(
                "the tag is {}, but the workspace has version {VERSION}; tag the commit that sets it",
                self.tag
            ))
        } else {
            Ok(())
        }
    }

    /// A registry allows no capital letters.
    fn image(&self) -> String {
        format!("{REGISTRY}/{}", self.repository.to_lowercase())
    }

    /// The release is created last, so that it never announces an image that is missing.
    fn uploads(&self, root: &Path, files: &[PathBuf]) -> Vec<Command> {
        let (out, login_file) = (root.join("target/dist"), root.join("target/dist.work/registry-login.json"));
        let (image, owner) = (self.image(), self.repository.split('/').next().unwrap_or_default());
        let mut login = Command::new("sh");
        login.args(["-c", r#"printenv GH_TOKEN | skopeo login --password-stdin "$@""#, "sh", "--username", owner]);
        login.arg("--authfile").arg(&login_file).arg(REGISTRY);
        let mut copy = Command::new("skopeo");
        copy.args(["copy", "--all", "--authfile"]).arg(&login_file);
        copy.arg(format!("oci-archive:{}/pstorage-{VERSION}.tar", out.display()));
        copy.arg(format!("docker://{image}:{VERSION}"));
        let pushes = charts::CHARTS.map(|chart| {
            let mut push = Command::new(charts::helm(root));
            push.arg("push").arg(charts::archive(&out, chart)).arg(format!("oci://{image}/charts"));
            push.arg("--registry-config").arg(&login_file);
            push
        });
        let notes = format!(
            "The image is `{image}:{VERSION}`, and the chart is `oci://{image}/charts/pstorage`. CHANGELOG.md lists the changes."
        );
        let mut release = Command::new("gh");
        release.args(["release", "create", &self.tag, "--repo", &self.repository, "--notes", &notes]).args(files);
        [login, copy].into_iter().chain(pushes).chain([release]).collect()
    }
}

pub fn run(root: &Path, options: &Options) -> Result<(), String> {
    options.check()?;
    if !options.dry_run {
        std::env::var_os("GH_TOKEN").ok_or("GH_TOKEN is not set; set it, or use --dry-run")?;
        require(setup::for_publishing())?;
    }
    let files = build_all(root, &options.build, &options.image())?;
    let (book, site) = (root.join(format!("target/dist/pstorage-book-{VERSION}.tar.gz")), root.join("target/site"));
    recreate_dir(&site)?;
    if files.contains(&book) {
        run_tool(Command::new("tar").args(["--strip-components=1", "-xf"]).arg(book).arg("-C").arg(site))?;
    }
    for mut command in options.uploads(root, &files) {
        println!("{command:?}");
        if !options.dry_run {
            run_tool(&mut command)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(repository: &str, tag: &str) -> Options {
        let build = super::super::Options::for_tests(&[]);
        Options { repository: repository.into(), tag: tag.into(), dry_run: true, build }
    }

    #[test]
    fn only_the_tag_of_this_version_is_published() {
        let tag = format!("v{VERSION}");
        assert_eq!(options("Owner/name", &tag).check(), Ok(()));
        assert!(options("Owner/name", "v0.0.1").check().unwrap_err().contains(VERSION));
        for repository in ["name", "a/b/c", "/b", "https://example.org"] {
            assert!(options(repository, &tag).check().is_err(), "{repository}");
        }
    }

    #[test]
    fn everything_goes_to_the_repository_and_the_release_comes_last() {
        let all = options("Owner/name", "v1").uploads(Path::new("w"), &["a.deb".into()]);
        let lines = Vec::from_iter(all.iter().map(|command| format!("{command:?}")));
        assert!(lines[1].ends_with(&format!("\"docker://ghcr.io/owner/name:{VERSION}\"")), "{lines:#?}");
        assert_eq!(lines.iter().filter(|line| line.contains("\"oci://ghcr.io/owner/name/charts\"")).count(), 2);
        let last = lines.last().unwrap();
        assert!(last.contains(r#""--repo" "Owner/name""#) && last.ends_with("\"a.deb\""), "{last}");
    }
}
