//! Times everyday commands on a tree of source files, and verifies their results.

use super::measurement::LoadResult;
use super::sandbox::Sandbox;
use super::source_tree::{Expected, FILE_MODE, MTIME, NEEDLE, SourceTree};
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};
use testkit::file_ops::drop_dentry_cache;
use testkit::tools::run_in;

/// The directories that `tar`, `cp` and `git` create.
const TREE: &str = "tree";
const COPY: &str = "copy";
const CLONE: &str = "clone";
const TIMEOUT: Duration = Duration::from_secs(600);
/// Makes scripts independent of the user's settings.
const PREAMBLE: &str = "umask 022; export LC_ALL=C GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1";
const PRESERVED: Expected = Expected { mode: Some(FILE_MODE), mtime: Some(MTIME), has_content: true };

/// A command that works on the whole tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TreeCommand {
    Tar,
    Copy,
    Chmod,
    GitClone,
    Grep,
    Remove,
}

/// The tree, and its archive and Git repository on the local disk.
pub struct Sources {
    tree: SourceTree,
    dir: PathBuf,
}

impl Sources {
    /// Creates the sources for a tree of `files` files below `scratch`.
    pub fn create(scratch: &Path, files: usize) -> Result<Sources> {
        let (tree, dir) = (SourceTree::generate(files), scratch.join("sources"));
        std::fs::create_dir(&dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
        tree.write(&dir.join(TREE)).context("failed to write the source tree")?;
        // With this threshold, `git add` writes one pack instead of a file for each object.
        let script = format!(
            "{PREAMBLE}
             tar --create --sort=name --file tree.tar {TREE}
             git init --quiet --bare tree.git
             export GIT_DIR=$PWD/tree.git
             git -C {TREE} --work-tree=. -c core.bigFileThreshold=1 -c core.compression=1 add .
             git -C {TREE} --work-tree=. -c user.name=bench -c user.email=bench@localhost commit --quiet -m Import
             git repack -q -a -d --window=0"
        );
        run_in(&dir, "sh", ["-ec", &script]).context("failed to archive the source tree")?;
        Ok(Sources { tree, dir })
    }
}

/// The directory of one round on one system. Earlier rounds keep their trees, because removing them takes long.
pub struct Round<'a> {
    sources: &'a Sources,
    sandbox: &'a Sandbox,
    name: String,
}

impl<'a> Round<'a> {
    pub fn new(sources: &'a Sources, sandbox: &'a Sandbox, round: u64) -> Round<'a> {
        Round { sources, sandbox, name: format!("everyday{round}") }
    }

    /// Returns the directory as seen from this process.
    fn dir(&self) -> PathBuf {
        self.sandbox.mount_dir().join(&self.name)
    }

    /// Creates the command's input, undoes an earlier attempt, and drops the kernel's cached entries.
    pub fn prepare(&self, command: TreeCommand) -> Result<()> {
        let dir = self.dir();
        std::fs::create_dir_all(&dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
        if !matches!(command, TreeCommand::Tar | TreeCommand::GitClone) && !dir.join(TREE).exists() {
            self.run(TreeCommand::Tar)?;
            self.verify(TreeCommand::Tar)?;
        }
        match command {
            TreeCommand::Tar => self.shell(&format!("rm -rf {TREE}"))?,
            TreeCommand::Copy => self.shell(&format!("rm -rf {COPY}"))?,
            TreeCommand::GitClone => self.shell(&format!("rm -rf {CLONE}"))?,
            TreeCommand::Chmod => self.shell(&format!("[ $(stat -c %a {TREE}) = 755 ] || chmod -R g-w {TREE}"))?,
            TreeCommand::Grep | TreeCommand::Remove => String::new(),
        };
        drop_dentry_cache()
    }

    /// Runs the command and then syncfs. An operation is one file of the tree.
    pub fn run(&self, command: TreeCommand) -> Result<LoadResult> {
        let script = match command {
            TreeCommand::Tar => "tar --extract --file \"$1/tree.tar\"".into(),
            TreeCommand::Copy => format!("cp -a {TREE} {COPY}"),
            TreeCommand::Chmod => format!("chmod -R g+w {TREE}"),
            TreeCommand::GitClone => format!("git clone --quiet --no-hardlinks \"$1/tree.git\" {CLONE}"),
            TreeCommand::Grep => format!("grep -r {NEEDLE} {TREE}"),
            TreeCommand::Remove => format!("rm -r {TREE}"),
        };
        // The shell reads the clock, because entering the sandbox takes as long as some commands do on ext4.
        let output = self.shell(&format!("echo $EPOCHREALTIME; {script}; echo $EPOCHREALTIME"))?;
        nix::unistd::syncfs(File::open(self.dir())?).with_context(|| format!("syncfs failed after `{script}`"))?;
        let synced = UNIX_EPOCH.elapsed()?.as_secs_f64();
        let mut lines = output.lines();
        let time = |line: Option<&str>| line.and_then(|l| l.parse::<f64>().ok()).context("bash printed no time");
        let (started, ended) = (time(lines.next())?, time(lines.next_back())?);
        if command == TreeCommand::Grep {
            let (found, wanted) = (lines.count(), self.sources.tree.needle_count());
            ensure!(found == wanted, "`{script}` found {found} lines instead of {wanted}");
        }
        let count = self.sources.tree.file_count() as u64;
        Ok(LoadResult {
            synced_s: Some(synced - started),
            ..LoadResult::from_rate(count, count as f64 / (ended - started))
        })
    }

    /// Fails unless the command has left the right files behind.
    pub fn verify(&self, command: TreeCommand) -> Result<()> {
        let verify = |name: &str, expected| self.sources.tree.verify(&self.dir().join(name), expected);
        match command {
            TreeCommand::Tar => verify(TREE, PRESERVED),
            TreeCommand::Copy => {
                verify(COPY, PRESERVED)?;
                // This evicts the files that `cp` has read, so that `grep` does not find them in the page cache.
                verify(TREE, PRESERVED)
            }
            TreeCommand::Chmod => {
                verify(TREE, Expected { mode: Some(FILE_MODE | 0o020), has_content: false, ..PRESERVED })
            }
            TreeCommand::GitClone => verify(CLONE, Expected { mtime: None, ..PRESERVED }),
            TreeCommand::Grep => Ok(()),
            TreeCommand::Remove => {
                ensure!(!self.dir().join(TREE).try_exists()?, "`rm -r` left the tree behind");
                Ok(())
            }
        }
    }

    /// Runs a script in the directory, with the sources in `$1`, and returns its output. Unlike [`Sandbox::run_ok`], it
    /// does not poll, which would blur short times.
    fn shell(&self, script: &str) -> Result<String> {
        let whole = format!("{PREAMBLE}; cd {}/{}; {script}", self.sandbox.point(), self.name);
        let mut command = self.sandbox.command("timeout");
        command.args(["--verbose", "--signal=KILL", &TIMEOUT.as_secs().to_string(), "bash", "-ec", &whole, "bash"]);
        let output = command.arg(&self.sources.dir).stdin(Stdio::null()).output().context("failed to start a shell")?;
        let errors: Vec<_> = String::from_utf8_lossy(&output.stderr).lines().take(5).map(String::from).collect();
        ensure!(output.status.success(), "`{script}` failed with {}: {}", output.status, errors.join("; "));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
