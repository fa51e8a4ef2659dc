//! Downloads files from the cluster. Blocks of zeros become holes.

use crate::acl::GroupPermissions;
use crate::damage_checks::DamageChecks;
use crate::partial_download::{PartialFile, PartialTree, Version};
use crate::partial_upload::{MIN_RESUMABLE_SIZE, PREFIX, mtime};
use crate::path;
use crate::progress::{Meter, Summary};
use anyhow::{Context, Result, bail};
use client::{ClientAnswer, ClientOp};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};
use session::link::Link;
use session::observer::Observer;
use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::InodeId;
use wire::names::{Attr, FileKind, MetaOp, MetaOutcome};

const MAX_FILES_IN_FLIGHT: usize = 48;
const READ_SIZE: u32 = 1 << 20;
const MAX_READS_PER_FILE: usize = 8;

/// Options of [`get`].
#[derive(Clone, Copy, Debug, Default)]
pub struct GetOptions {
    pub recursive: bool,
    /// Treat the target as the new name, even if it is an existing directory.
    pub exact: bool,
    /// Resume an interrupted download of the same source.
    pub resume: bool,
}

struct Job {
    attr: Attr,
    path: PathBuf,
    part: PartialFile,
    /// The offset at which this process started. `next` is the next offset to request.
    from: u64,
    next: u64,
    in_flight: BTreeMap<u64, u64>,
}
impl Job {
    /// Returns the offset below which all data has been written.
    fn completed_offset(&self) -> u64 {
        self.in_flight.values().copied().min().unwrap_or(self.next)
    }
}

struct Get<'a> {
    link: &'a mut Link,
    resume: bool,
    jobs: BTreeMap<u64, Job>,
    tickets: BTreeMap<u64, u64>,
    next_job: u64,
    damage: DamageChecks,
    /// For files with several hard links: the first local path. The remaining links are queued in `links`.
    linked: BTreeMap<InodeId, PathBuf>,
    links: Vec<(InodeId, PathBuf)>,
    meter: Meter<'a>,
    root: bool,
    files: u64,
    directories: u64,
    bytes: u64,
    skipped: u64,
    resumed_bytes: u64,
}

/// Downloads `source`. If `target` is an existing directory, the source is placed inside it.
pub fn get(link: &mut Link, source: &str, target: &Path, how: &GetOptions, observer: &dyn Observer) -> Result<Summary> {
    let started = Instant::now();
    let (attr, _) = path::resolve(link, source)?;
    let attr = GroupPermissions::fetch(link, [&attr])?.restrict(attr);
    if attr.kind == FileKind::Dir && !how.recursive {
        bail!("`{source}` is a directory; use -r");
    }
    let own = path::components(source)?.last().map(|n| n.to_vec());
    let version = Version::of(link.cluster, &attr);
    // If the target directory was created by an interrupted download, resume in it instead of nesting the
    // source below it.
    let mut tree = match how.resume && attr.kind == FileKind::Dir && target.is_dir() && target.file_name().is_some() {
        true => PartialTree::find(target, &version)?,
        false => None,
    };
    let target = match own {
        Some(own) if target.is_dir() && !how.exact && tree.is_none() => target.join(OsStr::from_bytes(&own)),
        _ => target.to_path_buf(),
    };
    let meter = Meter::new(observer, "get");
    meter.add_total(attr.size);
    let mut g = Get {
        link,
        resume: how.resume,
        jobs: BTreeMap::new(),
        tickets: BTreeMap::new(),
        next_job: 1,
        damage: DamageChecks::default(),
        linked: BTreeMap::new(),
        links: vec![],
        meter,
        root: rustix::process::geteuid().is_root(),
        files: 0,
        directories: 0,
        bytes: 0,
        skipped: 0,
        resumed_bytes: 0,
    };
    if attr.kind == FileKind::Dir {
        if std::fs::symlink_metadata(&target).is_err() {
            tree = Some(PartialTree::begin(&target, version)?);
        }
        g.get_tree(attr, target)?;
        tree.map_or(Ok(()), PartialTree::end)?;
    } else {
        g.get_entry(attr, target)?;
        g.drain(0)?;
    }
    Ok(Summary {
        files: g.files,
        directories: g.directories,
        bytes: g.bytes,
        skipped_files: g.skipped,
        skipped_bytes: g.resumed_bytes,
        elapsed: started.elapsed(),
    })
}

impl Get<'_> {
    fn get_tree(&mut self, attr: Attr, target: PathBuf) -> Result<()> {
        let mut dirs = vec![];
        let mut todo = VecDeque::from([(attr, target)]);
        while let Some((attr, target)) = todo.pop_front() {
            match std::fs::create_dir(&target) {
                Ok(()) => {}
                Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists && target.is_dir() => {}
                Err(e) => return Err(e).with_context(|| format!("failed to create directory `{}`", target.display())),
            }
            let mut pages = path::DirReader::of(attr.ino);
            while let Some(entries) = pages.next(self.link)? {
                let groups = GroupPermissions::fetch(self.link, entries.iter().map(|e| &e.attr))?;
                for e in entries {
                    let to = target.join(OsStr::from_bytes(&e.name));
                    if e.attr.kind == FileKind::Dir {
                        todo.push_back((groups.restrict(e.attr), to));
                    } else if !e.name.starts_with(PREFIX) {
                        let attr = groups.restrict(path::current_attr(self.link, &e)?);
                        self.meter.add_total(attr.size);
                        self.drain(MAX_FILES_IN_FLIGHT)?;
                        self.get_entry(attr, to)?;
                    }
                }
            }
            dirs.push((attr, target));
            self.directories += 1;
        }
        self.drain(0)?;
        for (ino, to) in std::mem::take(&mut self.links) {
            let first = self.linked.get(&ino).context("internal error: a hard link has no first copy")?;
            hard_link(first, &to).with_context(|| format!("failed to create link `{}`", to.display()))?;
            self.files += 1;
        }
        for (attr, target) in dirs.iter().rev() {
            self.apply_attr(attr, target)?;
        }
        Ok(())
    }

    fn get_entry(&mut self, attr: Attr, to: PathBuf) -> Result<()> {
        if attr.nlink > 1 {
            if self.linked.contains_key(&attr.ino) {
                self.links.push((attr.ino, to));
                return Ok(());
            }
            self.linked.insert(attr.ino, to.clone());
        }
        match attr.kind {
            FileKind::Symlink => self.get_symlink(&attr, &to),
            FileKind::File => self.get_file(attr, to),
            other => {
                self.meter.observer.note(&format!("skipping `{}`: unsupported file type {other:?}", to.display()));
                self.linked.remove(&attr.ino);
                Ok(())
            }
        }
    }
    fn get_symlink(&mut self, attr: &Attr, to: &Path) -> Result<()> {
        let body = match self.link.meta(MetaOp::ReadBody { ino: attr.ino })?? {
            MetaOutcome::Body(b) => b,
            other => bail!("`{}`: unexpected reply from the cluster: {other:?}", to.display()),
        };
        let _ = std::fs::remove_file(to);
        std::os::unix::fs::symlink(OsStr::from_bytes(&body), to)
            .with_context(|| format!("failed to create symlink `{}`", to.display()))?;
        self.apply_attr(attr, to)?;
        self.files += 1;
        Ok(())
    }
    fn get_file(&mut self, attr: Attr, to: PathBuf) -> Result<()> {
        if self.resume && is_downloaded(&to, &attr) {
            self.skipped += 1;
            self.resumed_bytes += attr.size;
            self.meter.advance(attr.size);
            return self.apply_attr(&attr, &to);
        }
        if to.is_dir() {
            bail!("cannot overwrite local directory `{}` with a file", to.display());
        }
        let recorded = (attr.size >= MIN_RESUMABLE_SIZE).then(|| Version::of(self.link.cluster, &attr));
        let (part, from) = PartialFile::open(&to, attr.size, recorded, self.resume, self.meter.observer)?;
        self.resumed_bytes += from;
        self.meter.advance(from);
        self.damage.start(self.link, &attr, &to);
        let id = self.next_job;
        self.next_job += 1;
        let mut job = Job { attr, path: to, part, from, next: from, in_flight: BTreeMap::new() };
        if self.submit_reads(id, &mut job) {
            self.jobs.insert(id, job);
            return Ok(());
        }
        self.finish(job)
    }
    /// Submits the next reads. Returns false if the file is complete.
    fn submit_reads(&mut self, id: u64, job: &mut Job) -> bool {
        while job.in_flight.len() < MAX_READS_PER_FILE && job.next < job.attr.size {
            let length = (job.attr.size - job.next).min(u64::from(READ_SIZE)) as u32;
            let op = ClientOp::Read { ino: job.attr.ino, offset: job.next, length };
            let t = self.link.submit(op);
            self.tickets.insert(t, id);
            job.in_flight.insert(t, job.next);
            job.next += u64::from(length);
        }
        !job.in_flight.is_empty()
    }
    fn finish(&mut self, job: Job) -> Result<()> {
        let show = job.path.display().to_string();
        if job.from > 0 {
            let ino = job.attr.ino;
            let now = path::attr(self.link.meta(MetaOp::Getattr { ino })?.with_context(|| format!("`{show}`"))?)?.0;
            if Version::of(self.link.cluster, &now) != Version::of(self.link.cluster, &job.attr) {
                bail!(
                    "`{show}` changed during the download; run the same command again to restart it from the \
                     beginning"
                );
            }
        }
        self.apply_attr(&job.attr, job.part.path())?;
        self.link.submit(ClientOp::Close { ino: job.attr.ino });
        self.files += 1;
        job.part.finish()
    }
    fn drain(&mut self, leave: usize) -> Result<()> {
        while self.jobs.len().max(self.damage.in_flight()) > leave {
            self.link.poll(Duration::from_millis(100))?;
            for (t, a) in self.link.take_completed() {
                let Some(id) = self.tickets.remove(&t) else {
                    self.damage.on_completed(t, a, self.meter.observer);
                    continue;
                };
                let Some(mut job) = self.jobs.remove(&id) else { continue };
                let at = job.in_flight.remove(&t).unwrap_or(0);
                let show = job.path.display().to_string();
                match a.with_context(|| format!("failed to read `{show}`"))? {
                    ClientAnswer::Data(data) => {
                        write_sparse(&job.part.file, at, &data).with_context(|| format!("failed to write `{show}`"))?;
                        self.bytes += data.len() as u64;
                        self.meter.advance(data.len() as u64);
                    }
                    other => bail!("failed to read `{show}`: unexpected reply {other:?}"),
                }
                job.part.record_progress(job.completed_offset())?;
                if self.submit_reads(id, &mut job) {
                    self.jobs.insert(id, job);
                } else {
                    self.finish(job)?;
                }
            }
        }
        Ok(())
    }
    fn apply_attr(&self, attr: &Attr, path: &Path) -> Result<()> {
        let show = || format!("failed to set the attributes of `{}`", path.display());
        if self.root {
            std::os::unix::fs::lchown(path, Some(attr.uid), Some(attr.gid)).with_context(show)?;
        }
        if attr.kind != FileKind::Symlink {
            std::fs::set_permissions(path, Permissions::from_mode(u32::from(attr.mode))).with_context(show)?;
        }
        let time =
            |ns: i64| Timespec { tv_sec: ns.div_euclid(1_000_000_000), tv_nsec: ns.rem_euclid(1_000_000_000) as _ };
        let times = Timestamps { last_access: time(attr.atime), last_modification: time(attr.mtime) };
        utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).with_context(show)?;
        Ok(())
    }
}

/// Whether the file has already been downloaded. A file gets its final name only once it is complete and has its
/// modification time.
fn is_downloaded(to: &Path, attr: &Attr) -> bool {
    let same = |m: std::fs::Metadata| m.is_file() && m.len() == attr.size && mtime(&m) == attr.mtime;
    std::fs::symlink_metadata(to).is_ok_and(same)
}
/// Links `to` to the file `first`, replacing any existing entry.
fn hard_link(first: &Path, to: &Path) -> std::io::Result<()> {
    let id = |p: &Path| std::fs::symlink_metadata(p).map(|m| (m.dev(), m.ino())).ok();
    if id(first).is_some() && id(first) == id(to) {
        return Ok(());
    }
    let _ = std::fs::remove_file(to);
    std::fs::hard_link(first, to)
}

/// Writes only the non-zero blocks of `data`. The file must already have its final length.
fn write_sparse(f: &File, at: u64, data: &[u8]) -> std::io::Result<()> {
    const BLOCK: usize = 4096;
    let mut from = 0;
    while from < data.len() {
        let zero = |b: &[u8]| b.iter().all(|x| *x == 0);
        let end = |i: usize| (i + BLOCK).min(data.len());
        if zero(&data[from..end(from)]) {
            from = end(from);
            continue;
        }
        let mut to = end(from);
        while to < data.len() && !zero(&data[to..end(to)]) {
            to = end(to);
        }
        f.write_all_at(&data[from..to], at + from as u64)?;
        from = to;
    }
    Ok(())
}

/// Passes the content of a regular file to `sink` in order, until the file ends or `sink` breaks.
pub fn read(link: &mut Link, source: &str, mut sink: impl FnMut(&[u8]) -> ControlFlow<()>) -> Result<()> {
    let (attr, _) = path::resolve(link, source)?;
    if attr.kind != FileKind::File {
        bail!("`{source}` is not a regular file");
    }
    let mut in_flight = VecDeque::new();
    let mut next = 0;
    loop {
        while in_flight.len() < MAX_READS_PER_FILE && next < attr.size {
            let length = (attr.size - next).min(u64::from(READ_SIZE)) as u32;
            in_flight.push_back(link.submit(ClientOp::Read { ino: attr.ino, offset: next, length }));
            next += u64::from(length);
        }
        let Some(t) = in_flight.pop_front() else { break };
        match link.wait(t)?? {
            ClientAnswer::Data(d) => {
                if sink(&d).is_break() {
                    break;
                }
            }
            other => bail!("failed to read `{source}`: unexpected reply {other:?}"),
        }
    }
    Ok(())
}
