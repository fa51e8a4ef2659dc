//! The input that all systems of a run share.

use super::everyday::Sources;
use super::options::Options;
use super::pgbench::Postgres;
use super::workloads::{Load, Workload};
use anyhow::{Context, Result};
use std::path::Path;

/// A directory outside all systems, and the input that the selected workloads need.
pub struct Fixtures<'a> {
    pub scratch: &'a Path,
    sources: Option<Sources>,
    postgres: Option<Postgres>,
}

impl<'a> Fixtures<'a> {
    pub fn create(scratch: &'a Path, options: &Options, selected: &[&Workload]) -> Result<Fixtures<'a>> {
        let has_tree = selected.iter().any(|w| matches!(w.load, Load::Everyday(_)));
        let has_database = selected.iter().any(|w| matches!(w.load, Load::Pgbench));
        let sources = has_tree.then(|| Sources::create(scratch, options.files())).transpose()?;
        let postgres = has_database.then(|| Postgres::create(scratch)).transpose();
        Ok(Fixtures { scratch, sources, postgres: postgres.context("failed to create the database")? })
    }
    pub fn sources(&self) -> &Sources {
        self.sources.as_ref().expect("an everyday workload was selected")
    }
    pub fn postgres(&self) -> &Postgres {
        self.postgres.as_ref().expect("pgbench was selected")
    }
    /// Returns lines for the report.
    pub fn describe(&self) -> Result<Vec<String>> {
        self.postgres.iter().map(Postgres::describe).collect()
    }
}
