//! Every command with which restic changes a repository. The model in the tests of `backup-scheduler` includes this file too.

use super::program::{PASSWORD, Restic};
use crate::disk::Disk;
use backup_repository::{BackupRequest, Id, Image, Options, Repository, Unmonitored};
use backup_target::{Directory, Secret, Target};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Every backup stays restorable, perhaps under another id.
    Keeps,
    /// Like [`Self::Keeps`], but it derives a key, which takes seconds.
    AddsKey,
    /// The backups stay restorable, but only by their ids.
    Untags,
    Forgets,
    /// It removes parts of backups.
    Cuts,
    /// It follows the loss of a pack.
    Repairs,
}

#[derive(Clone, Copy, Debug)]
pub struct Script {
    /// A word in capitals stands for something that [`Workspace`] provides.
    pub lines: &'static [&'static str],
    pub effect: Effect,
}

const fn script(effect: Effect, lines: &'static [&'static str]) -> Script {
    Script { lines, effect }
}

const SINCE_0_14: &[Script] = &[
    script(Effect::Keeps, &["backup FILE"]),
    script(Effect::Keeps, &["copy --from-repo OTHER"]),
    script(Effect::Keeps, &["prune --max-unused 0"]),
    script(Effect::Keeps, &["tag --add seen"]),
    script(Effect::Keeps, &["rebuild-index"]),
    script(Effect::Keeps, &["rebuild-index --read-all-packs"]),
    script(Effect::Keeps, &["recover"]),
    script(Effect::Keeps, &["migrate upgrade_repo_v2"]),
    script(Effect::Keeps, &["unlock"]),
    script(Effect::Keeps, &["unlock --remove-all"]),
    script(Effect::Keeps, &["key remove KEY"]),
    script(Effect::AddsKey, &["key add --new-password-file FILE"]),
    script(Effect::AddsKey, &["key passwd --new-password-file FILE"]),
    script(Effect::Untags, &["tag --set only"]),
    script(Effect::Forgets, &["forget --keep-last 1"]),
    script(Effect::Forgets, &["forget --keep-last 1 --prune --max-unused 0"]),
    script(Effect::Repairs, &["rebuild-index"]),
];

const RECENT: &[Script] = &[
    script(Effect::Keeps, &["repair snapshots"]),
    script(Effect::Keeps, &["repair snapshots --forget", "prune --max-unused 0"]),
    script(Effect::Keeps, &["repair packs PACK"]),
    script(Effect::Keeps, &["rewrite --new-host other --forget"]),
    // `rewrite` excludes files only from the trees that restic has encoded itself.
    script(Effect::Cuts, &["repair snapshots --forget", "rewrite --exclude 1*"]),
    script(Effect::Cuts, &["repair snapshots --forget", "rewrite --exclude image.json --forget"]),
    script(
        Effect::Cuts,
        &["repair snapshots --forget", "rewrite --exclude disk.img --exclude 2* --forget", "prune --max-unused 0"],
    ),
    script(Effect::Repairs, &["repair index", "repair snapshots"]),
    script(Effect::Repairs, &["repair index", "repair snapshots --forget"]),
];

/// Returns the scripts that this release of restic can run.
pub fn supported_by(program: &Path) -> Vec<Script> {
    let help = Command::new(program).args(["repair", "packs", "--help"]).output().unwrap();
    let is_recent = String::from_utf8_lossy(&help.stdout).contains("repair packs");
    [SINCE_0_14, if is_recent { RECENT } else { &[] }].concat()
}

pub fn options() -> Options {
    let sizes = Options { blob_size: 4096, pack_size: 4 * 4096, ..Options::new("test-host") };
    Options { threads: 1, key_cost: 4, lock_delay: Duration::ZERO, ..sizes }
}

/// A new repository in a directory, with all that the scripts need.
pub struct Workspace {
    pub restic: Restic,
    dir: tempfile::TempDir,
    /// It has another password.
    spare_key: Id,
}

impl Workspace {
    pub fn new(program: &Path) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("repository");
        let spare_key = init(&root).add_key(&Secret::new("spare")).unwrap();
        std::fs::write(dir.path().join("file"), PASSWORD).unwrap();
        Self { restic: Restic::new(program, &root), dir, spare_key }
    }

    pub fn root(&self) -> &Path {
        Path::new(&self.restic.location)
    }

    pub fn target(&self) -> Arc<Directory> {
        Arc::new(Directory::new(self.root()))
    }

    /// Returns the names of the objects in a directory of the repository, sorted by their sizes.
    pub fn objects(&self, directory: &str) -> Vec<String> {
        let mut objects = self.target().list(directory).unwrap();
        objects.retain(|object| object.name.rsplit('/').next().unwrap().parse::<Id>().is_ok());
        objects.sort_by_key(|object| object.size);
        objects.into_iter().map(|object| object.name).collect()
    }

    pub fn command(&self, line: &str) -> Command {
        let expand = |word| match word {
            "FILE" => "file".into(),
            "OTHER" => self.other_repository().into(),
            "KEY" => self.spare_key.to_string(),
            "PACK" => self.objects("data").pop().unwrap_or_default().rsplit('/').take(1).collect(),
            _ => String::from(word),
        };
        let words = Vec::from_iter(line.split(' ').map(expand));
        let mut command = self.restic.command(&Vec::from_iter(words.iter().map(String::as_str)));
        command.current_dir(self.dir.path());
        command
    }

    /// It has a backup of the image `other`.
    fn other_repository(&self) -> &'static str {
        let root = self.dir.path().join("other");
        if !root.exists() {
            let images = &[Image { name: "other", source: &Disk::random(5000, 99), settings: b"" }];
            init(&root).back_up(&BackupRequest { images, ..BackupRequest::default() }, &Unmonitored).unwrap();
        }
        "other"
    }
}

fn init(root: &Path) -> Repository {
    std::fs::create_dir(root).unwrap();
    Repository::init(Arc::new(Directory::new(root)), &Secret::new(PASSWORD), options()).unwrap()
}
