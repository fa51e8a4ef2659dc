//! `cargo xtask deny`: checks the dependencies' advisories, licences and sources by the rules in `deny.toml`.

use crate::setup;
use crate::step::{Report, Step};
use std::path::{Path, PathBuf};

const DATABASE_URL: &str = "https://github.com/RustSec/advisory-db";

#[derive(clap::Args, Debug)]
pub struct Options {
    /// Read the RustSec advisories from this git repository instead of fetching them
    #[arg(long, value_name = "DIR", env = "PSTORAGE_ADVISORY_DB")]
    advisory_db: Option<PathBuf>,
}

pub fn run(root: &Path, options: &Options) -> Result<Report, String> {
    let mut step = Step::new("deny", &setup::for_deny()?.display().to_string(), "--locked check");
    if let Some(dir) = &options.advisory_db {
        let dir = dir.canonicalize().map_err(|e| format!("the advisory database {}: {e}", dir.display()))?;
        // cargo-deny accepts only addresses, and keeps its clone under a name of its own. Git can redirect an address.
        step = step.env("GIT_CONFIG_COUNT", "1").env("GIT_CONFIG_KEY_0", &format!("url.{}.insteadOf", dir.display()));
        step = step.env("GIT_CONFIG_VALUE_0", DATABASE_URL);
    }
    let mut report = Report::default();
    report.run(root, &step);
    Ok(report)
}
