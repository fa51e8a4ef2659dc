//! Changes files through one mount, and reads them through another. Their directory has snapshots and quotas.

use super::layout::{ENCODING, MOUNT_HOSTS};
use super::site::Site;
use super::workload::Workload;
use anyhow::{Result, ensure};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use testkit::rng::Rng;

const KEPT_FILES: usize = 12;
/// It is overwritten so rarely that its chunks are encoded in between.
const LARGE_SIZE: u64 = 9 << 20;
const STEPS_PER_OVERWRITE: u64 = 16;

/// All instances use one directory, and append to one journal.
pub struct Files {
    site: Arc<Site>,
    name: &'static str,
    rng: Rng,
    steps: u64,
    /// The name and the size of each file. The oldest comes first.
    files: VecDeque<(String, u64)>,
    attempts: u64,
    /// The lines whose appends have completed.
    lines: Vec<String>,
    /// The name of its snapshot of the directory, and the small files that it had then.
    snapshot: Option<(String, Vec<(String, u64)>)>,
}

impl Files {
    pub fn start(site: &Arc<Site>, name: &'static str, rng: Rng) -> Result<Files> {
        // The copy outside the cluster receives the same writes.
        let create = format!(
            "head -c {LARGE_SIZE} /dev/urandom >{name}.large; mkdir -p $MOUNT/files
            dd if={name}.large of=$MOUNT/files/{name}.large bs=1M conv=fsync; sync $MOUNT/files
            pstorage attr set --yes $MOUNT/files/{name}.large encoding={ENCODING} encode-after=20s
            pstorage attr set --user 0 $MOUNT/files quota-bytes=1G quota-files=1000"
        );
        site.sh(MOUNT_HOSTS[0], &create)?;
        site.monitor.add_probe(name, true);
        let (site, files, lines) = (site.clone(), VecDeque::new(), Vec::new());
        Ok(Files { site, name, rng, steps: 0, files, attempts: 0, lines, snapshot: None })
    }

    /// Repeats a script in the directory on any mount until it succeeds. It gets a unique `$ATTEMPT`, and no two
    /// attempts overlap.
    fn run(&mut self, script: &str) -> Result<String> {
        let site = &self.site;
        site.retry(self.name, || {
            self.attempts += 1;
            let host = site.pick(MOUNT_HOSTS);
            let script = format!("ATTEMPT={}-{}; cd $MOUNT/files; {script}", self.name, self.attempts);
            site.monitor.attempt(self.name, Some(host), || site.sh(host, &script))
        })
    }

    /// Only a file that can be read, or that is missing, counts as different.
    fn verify(&mut self, file: &str, expected: &str) -> Result<()> {
        let copy = format!("$SHARED/{}.read", self.name);
        let read = format!(
            "list=$(ls $(dirname {file})); if grep -qxF $(basename {file}) <<<$list; then cat {file}; else echo missing; fi >{copy}"
        );
        let difference = self.run(&format!("{read}; cmp {copy} {expected} 2>&1 || true"))?;
        ensure!(difference.is_empty(), "the file `{file}` has changed: {difference}");
        Ok(())
    }

    fn verify_small(&mut self, index: usize) -> Result<()> {
        let (file, size) = self.files[index].clone();
        self.verify(&file, &format!("<(content {file} {size})"))
    }

    fn verify_large(&mut self) -> Result<()> {
        self.verify(&format!("{}.large", self.name), &format!("$SHARED/{}.large", self.name))
    }

    /// Verifies the snapshot, if there is one, and deletes it.
    fn remove_snapshot(&mut self) -> Result<()> {
        let (name, Some((snapshot, files))) = (self.name, self.snapshot.take()) else { return Ok(()) };
        for (file, size) in files {
            self.verify(&format!(".snapshots/{snapshot}/{file}"), &format!("<(content {file} {size})"))?;
        }
        self.verify(&format!(".snapshots/{snapshot}/{name}.large"), &format!("$SHARED/{name}.snapshot"))?;
        let delete = format!("pstorage fs snapshot --delete /files@{snapshot}");
        self.run(&format!("list=$(ls .snapshots); if grep -qxF {snapshot} <<<$list; then {delete}; fi")).map(drop)
    }

    fn take_snapshot(&mut self) -> Result<()> {
        let (name, snapshot) = (self.name, format!("{}-{}", self.name, self.steps));
        let take = format!("[ -d .snapshots/{snapshot} ] || pstorage fs snapshot /files@{snapshot}");
        self.run(&format!("{take}; cp $SHARED/{name}.large $SHARED/{name}.snapshot"))?;
        self.snapshot = Some((snapshot, self.files.iter().cloned().collect()));
        Ok(())
    }

    fn overwrite_large(&mut self) -> Result<()> {
        let (name, length) = (self.name, 1 + self.rng.below(300_000));
        let (offset, steps) = (self.rng.below(LARGE_SIZE - length), self.steps);
        let write =
            format!("content {steps} {length} | dd of=$file bs=1M seek={offset} oflag=seek_bytes conv=notrunc,fsync");
        self.run(&format!("for file in {name}.large $SHARED/{name}.large; do {write}; done")).map(drop)
    }
}

impl Workload for Files {
    const PAUSE: Duration = Duration::from_secs(2);

    fn step(&mut self) -> Result<()> {
        self.steps += 1;
        // The sizes include those that are stored with the metadata.
        let (name, size) = (self.name, self.rng.below(2 << self.rng.below(20)));
        let file = format!("{name}.{}", self.steps);
        let oldest = (self.files.len() == KEPT_FILES).then(|| self.files.pop_front()).flatten().unwrap_or_default().0;
        let line = self.run(&format!(
            "content {file} {size} | dd of={name}.new bs=1M conv=fsync status=none; mv {name}.new {file}; rm -f {oldest}
            echo $ATTEMPT | dd of=journal oflag=append conv=notrunc,fsync status=none; sync .; echo $ATTEMPT"
        ))?;
        self.lines.push(line.trim().into());
        self.files.push_back((file, size));
        self.verify_small(self.rng.below(self.files.len() as u64) as usize)?;
        match self.steps % STEPS_PER_OVERWRITE {
            0 => self.overwrite_large(),
            phase if phase == STEPS_PER_OVERWRITE / 2 => self.verify_large(),
            // Each snapshot lives through one overwrite.
            3 => self.remove_snapshot().and_then(|()| self.take_snapshot()),
            _ => Ok(()),
        }
    }

    fn finish(mut self) -> Result<()> {
        (0..self.files.len()).try_for_each(|index| self.verify_small(index))?;
        self.verify_large()?;
        self.remove_snapshot()?;
        // The appends of failed attempts may be there too.
        let journal = self.run("cat journal")?;
        let found = Vec::from_iter(journal.lines().filter(|line| self.lines.iter().any(|own| own == line)));
        ensure!(found == self.lines, "the journal has lost, repeated or reordered appends of {}", self.name);
        Ok(())
    }
}
