//! Measures how much of a tree is encoded, and has the leader convert it without waiting for quiet chunks.

use super::FileEncoding;
use crate::files::tree::{self, Entry};
use crate::files::{Files, Location};
use crate::{Observer, Result};
use serde::Serialize;
use session::leader::Leader;
use session::link::Link;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;
use types::InodeId;
use types::plural;
use volume_admin::snapshots::native;
use wire::names::FileKind;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The most files that are requested at a time. The leader ignores requests beyond a limit.
const PENDING_MAX: usize = 8192;
const PROBLEMS_MAX: usize = 16;

/// What [`Files::encode`] does besides measuring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Conversion {
    None,
    /// Starts to bring every chunk into the form that its file's layout wants: shards of its scheme, or replicas.
    Start,
    /// Also waits for the end.
    Wait,
}

#[derive(Clone, Debug, Serialize)]
pub struct Problem {
    pub path: String,
    pub reason: String,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct EncodingReport {
    pub files: u64,
    pub files_with_encoding: u64,
    /// The files that are still being converted.
    pub pending_files: u64,
    pub chunks: u64,
    /// The chunks that are stored as shards.
    pub encoded_chunks: u64,
    /// The chunks that have replicas. This includes an encoded one that has been written since.
    pub replicated_chunks: u64,
    /// The data in the stripes, with the old content that snapshots need.
    pub content_bytes: u64,
    /// What their shards take.
    pub stored_bytes: u64,
    /// What replicas would take beyond that.
    pub saved_bytes: u64,
    /// The files with a chunk that could not be converted.
    pub failed_files: u64,
    /// The first of them.
    pub problems: Vec<Problem>,
}

impl EncodingReport {
    fn add(&mut self, file: FileEncoding, path: String) {
        self.files += 1;
        self.files_with_encoding += u64::from(file.layout.encoding().is_some());
        self.pending_files += u64::from(file.is_pending);
        self.chunks += u64::from(file.total_chunks());
        self.encoded_chunks += u64::from(file.encoded);
        self.replicated_chunks += u64::from(file.replicated);
        self.content_bytes += file.content_bytes;
        self.stored_bytes += file.stored_bytes;
        self.saved_bytes += (file.content_bytes * u64::from(file.layout.norm)).saturating_sub(file.stored_bytes);
        self.failed_files += u64::from(file.problem.is_some());
        self.problems
            .extend(file.problem.filter(|_| self.problems.len() < PROBLEMS_MAX).map(|reason| Problem { path, reason }));
    }

    /// Fails with the first problem.
    pub fn check(&self) -> Result<()> {
        let Some(Problem { path, reason }) = self.problems.first() else { return Ok(()) };
        let others = if self.failed_files > 1 {
            format!(" and {}", plural::count(self.failed_files - 1, "other file"))
        } else {
            String::new()
        };
        Err(anyhow::anyhow!(
            "some chunks of `{path}`{others} were not converted: {reason}. The cluster tries again by itself"
        )
        .into())
    }
}

impl Files<'_> {
    /// Reports how much of a file or directory tree is erasure coded, with the retained data that its clones read. A conversion
    /// needs a server key, and continues if the call is interrupted. A file that could not be converted is part of the report; see [`EncodingReport::check`].
    pub fn encode(&self, file: Location, conversion: Conversion) -> Result<EncodingReport> {
        let request = match conversion {
            Conversion::None => None,
            _ => self.0.require_server_key().and_then(|()| Ok(Some(host::random::nonzero_u128()? as u64)))?,
        };
        self.0.with_link(|link| {
            let (root, observer) = (file.entry(link)?, self.0.observer());
            if root.kind == FileKind::File && native::list(link, root.ino)?.base.is_some() {
                observer.note(&format!(
                    "`{}` is a clone, so its encoding applies only to the data that it has written. The rest follows the encoding \
                     of its base; convert the base too, or flatten the clone",
                    root.path
                ));
            }
            let mut run = Run { leader: Leader::of(link)?, observer, request, state: State::default() };
            let result = run.convert(link, root, conversion);
            observer.end_progress();
            result.map(|()| run.state.report)
        })
    }
}

struct Run<'a> {
    leader: Leader,
    observer: &'a dyn Observer,
    request: Option<u64>,
    state: State,
}

#[derive(Default)]
struct State {
    report: EncodingReport,
    pending: BTreeMap<InodeId, (Entry, FileEncoding)>,
    /// The files with several names.
    seen: BTreeSet<InodeId>,
    bytes_done: u64,
}

impl Run<'_> {
    fn convert(&mut self, link: &mut Link, root: Entry, conversion: Conversion) -> anyhow::Result<()> {
        super::require_support(&mut self.leader)?;
        crate::holders::walk(link, root, |link, entries| {
            let files = entries.iter().filter(|entry| entry.kind == FileKind::File);
            let files =
                files.filter(|file| !file.has_other_names || self.state.seen.insert(file.ino)).cloned().collect();
            self.ask(files)?;
            self.wait(link, PENDING_MAX).map(ControlFlow::Continue)
        })?;
        self.wait(link, if conversion == Conversion::Wait { 0 } else { PENDING_MAX })?;
        for (entry, file) in std::mem::take(&mut self.state.pending).into_values() {
            self.state.report.add(file, entry.path);
        }
        Ok(())
    }

    fn wait(&mut self, link: &mut Link, leave: usize) -> anyhow::Result<()> {
        while self.state.pending.len() > leave {
            self.observer.check_cancelled()?;
            link.sleep(POLL_INTERVAL)?;
            let pending = std::mem::take(&mut self.state.pending);
            self.ask(pending.into_values().map(|(entry, _)| entry).collect())?;
        }
        Ok(())
    }

    fn ask(&mut self, entries: Vec<Entry>) -> anyhow::Result<()> {
        let files = self.leader.file_encodings(&tree::inodes(&entries), self.request)?;
        let (state, mut entries) =
            (&mut self.state, BTreeMap::from_iter(entries.into_iter().map(|entry| (entry.ino, entry))));
        for file in files {
            let Some(entry) = entries.remove(&file.ino) else { continue };
            if file.is_pending {
                state.pending.insert(file.ino, (entry, file));
            } else {
                state.bytes_done += bytes_of(&entry, &file, file.total_chunks());
                state.report.add(file, entry.path);
            }
        }
        let sum = |chunks: fn(&FileEncoding) -> u32| {
            state.bytes_done
                + state.pending.values().map(|(entry, file)| bytes_of(entry, file, chunks(file))).sum::<u64>()
        };
        if !state.pending.is_empty() {
            self.observer.progress("converting", sum(|file| file.finished_chunks()), sum(|file| file.total_chunks()));
        }
        Ok(())
    }
}

fn bytes_of(entry: &Entry, file: &FileEncoding, chunks: u32) -> u64 {
    (u64::from(chunks) * file.layout.chunk_bytes()).min(entry.size)
}
