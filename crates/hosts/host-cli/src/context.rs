//! What the program gives to a command.

use anyhow::{Context as _, Result};
use manage::{Cluster, ClusterSpec, Observer};
use std::path::PathBuf;
use std::sync::Arc;

pub struct Context<'a> {
    /// The cluster that the global options name.
    pub at: &'a ClusterSpec,
    /// Creates an observer that writes to the terminal. With `assumes_yes`, it confirms every step without a prompt.
    pub new_observer: fn(assumes_yes: bool) -> Arc<dyn Observer>,
    /// Reads a password from standard input, or prompts for it, twice if it `is_new`.
    pub read_password: fn(from_stdin: bool, prompt: &str, is_new: bool) -> Result<Vec<u8>>,
}

impl Context<'_> {
    pub fn observer(&self) -> Arc<dyn Observer> {
        (self.new_observer)(false)
    }

    pub fn cluster(&self) -> Cluster {
        self.cluster_assuming_yes(false)
    }

    /// Returns the management API for a command that has `--yes`.
    pub fn cluster_assuming_yes(&self, assumes_yes: bool) -> Cluster {
        Cluster::new(self.at.clone()).with_observer((self.new_observer)(assumes_yes))
    }

    /// Returns the path of this executable, which also runs the servers.
    pub fn program(&self) -> Result<PathBuf> {
        std::env::current_exe().context("failed to get the path of this executable")
    }
}
