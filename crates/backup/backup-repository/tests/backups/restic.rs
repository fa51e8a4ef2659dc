//! Stock restic and this crate work on the same repositories.

use crate::disk::Disk;
use crate::fixture::*;
use crate::prerequisite;
use backup_repository::*;
use backup_target::Directory;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

pub struct Restic {
    pub program: PathBuf,
    pub location: String,
    pub variables: Vec<(&'static str, &'static str)>,
}

impl Restic {
    pub fn for_directory(dir: &Path) -> Option<Self> {
        prerequisite::has("restic", Command::new("restic").arg("version").output().is_ok()).then(|| Self {
            program: "restic".into(),
            location: dir.display().to_string(),
            variables: Vec::new(),
        })
    }

    fn try_run(&self, args: &[&str]) -> Output {
        let mut command = Command::new(&self.program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.envs(self.variables.iter().copied()).env("RESTIC_PASSWORD", password().expose());
        command.args(["--no-cache", "--repo", &self.location]).args(args).output().unwrap()
    }

    #[track_caller]
    pub fn run(&self, args: &[&str]) -> Vec<u8> {
        let output = self.try_run(args);
        assert!(output.status.success(), "restic {args:?}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    pub fn restore(&self, backup: Id, options: &[&str], expected: &Disk) -> std::fs::Metadata {
        let dir = tempfile::tempdir().unwrap();
        self.run(&[&["restore", &backup.to_string(), "--target", dir.path().to_str().unwrap()], options].concat());
        let path = dir.path().join("vm/disk.img");
        assert!(std::fs::read(&path).unwrap() == expected.data);
        path.metadata().unwrap()
    }
}

#[test]
fn restic_checks_restores_and_prunes_our_repository() {
    let dir = tempfile::tempdir().unwrap();
    let Some(restic) = Restic::for_directory(dir.path()) else { return };
    let repository = Repository::init(Arc::new(Directory::new(dir.path())), &password(), quick_options()).unwrap();
    let mut disk = Disk::new(5 * MIB + MIB / 2);
    disk.write(0..2 * MIB + 100, 1);
    let (empty, zeros) = (Disk::new(0), Disk::new(MIB));
    let images =
        [("vm", &disk), ("a/\"ü\"", &empty), ("Z", &zeros)].map(|(name, source)| Image { name, source, settings: b"" });
    let request = BackupRequest { images: &images, ..BackupRequest::default() };
    let first = repository.back_up(&request, &Unmonitored).unwrap().backup.id;
    disk.fill(5..5000, 7);
    let second = back_up(&repository, &disk, Some(first));
    restic.run(&["check", "--read-data", "--check-unused"]);
    restic.restore(second, &["--verify"], &disk);

    let prune = ["forget", &first.to_string(), "--prune", "--max-unused", "0"];
    let reader = repository.open_image(first, "Z", &Unmonitored).unwrap();
    compare(&reader, &zeros).unwrap();
    let refusal = restic.try_run(&prune);
    assert!(!refusal.status.success() && String::from_utf8_lossy(&refusal.stderr).contains("test-host"));
    drop(reader);
    restic.run(&prune);
    restore(&repository, second, &disk).unwrap();
    assert_healthy(&repository);

    // Tagging rewrites the snapshot, which must remain usable as a parent.
    restic.run(&["tag", "--add", "kept"]);
    let [tagged] = &repository.list(&Unmonitored).unwrap().backups[..] else { panic!("expected one backup") };
    disk.fill(MIB..MIB + 5, 7);
    assert_eq!(try_back_up(&repository, &disk, Some(tagged.id), &Unmonitored).unwrap().bytes_read, MIB as u64);

    // Pruning must keep what restic's own snapshots need.
    restic.run(&["backup", concat!(env!("CARGO_MANIFEST_DIR"), "/src")]);
    repository.forget(&[tagged.id], &Unmonitored).unwrap();
    assert!(repository.prune(0, &Unmonitored).unwrap().packs_deleted > 0);
    assert_eq!(repository.list(&Unmonitored).unwrap().backups.len(), 1);
    restic.run(&["check", "--read-data", "--check-unused"]);
}

#[test]
fn we_back_up_into_a_repository_that_restic_created() {
    let dir = tempfile::tempdir().unwrap();
    let Some(restic) = Restic::for_directory(dir.path()) else { return };
    restic.run(&["init", "--repository-version", "2"]);
    let repository = Repository::open(Arc::new(Directory::new(dir.path())), &password(), quick_options()).unwrap();
    let disk = Disk::random(5000, 1);
    back_up(&repository, &disk, None);
    assert!(restic.run(&["dump", "latest", "/vm/disk.img"]) == disk.data);
}
