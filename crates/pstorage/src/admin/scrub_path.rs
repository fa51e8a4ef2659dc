//! `scrub PATH`: scrubs every replica of a file or directory tree and reports the results.

use crate::admin::scrub;
use crate::files::fs::{DirReader, attributes, progress_bar};
use anyhow::{Context, Result, bail};
use client::{ClientAnswer, ClientError, ClientOp};
use connect::link::Link;
use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use terminal::compat;
use terminal::exit::UNHEALTHY;
use types::{ChunkId, CsId, InodeId, Member, View};
use wire::LeaseKind;
use wire::integrity::{ChunkScrub, ReplicaComparison};
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};

/// Maximum number of replicas scrubbed concurrently.
const MAX_IN_FLIGHT: usize = 64;
/// Number of files whose chunks are tracked at a time.
const FILES_PER_BATCH: usize = 256;
/// Maximum number of times that views are fetched again to pick up new members.
const MAX_ROUNDS: usize = 5;
/// Interval between progress lines when standard error is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The results of this scrub only, as opposed to the servers' cumulative counters.
#[derive(Clone, Debug, Default, Serialize)]
struct Total {
    files: u64,
    /// Files that were removed during the scrub.
    removed_files: u64,
    chunks: u64,
    replicas: u64,
    checked: u64,
    corrupt: u64,
    repaired: u64,
    superseded: u64,
    pending: u64,
    lost: u64,
    discarded_replicas: u64,
    compared: u64,
    differing: u64,
    /// Chunks whose replicas could not all be compared.
    not_compared: u64,
}
impl Total {
    fn add(&mut self, l: &ChunkScrub) {
        self.replicas += 1;
        self.checked += l.checked;
        self.corrupt += l.found;
        self.repaired += l.mended;
        self.superseded += l.overtaken;
        self.pending += l.pending;
        self.lost += l.lost;
        self.discarded_replicas += u64::from(l.given_up);
        self.compared += u64::from(matches!(l.compared, ReplicaComparison::Same | ReplicaComparison::Differ));
        self.differing += u64::from(l.compared == ReplicaComparison::Differ);
        self.not_compared += u64::from(l.compared == ReplicaComparison::NotNow);
    }
}

/// The scrub progress of one chunk.
#[derive(Default)]
struct Chunk {
    bytes: u64,
    members: Vec<Member>,
    /// Replicas that have been scrubbed. `unresponsive` holds the servers that did not reply.
    done: BTreeSet<Member>,
    unresponsive: BTreeSet<CsId>,
}
impl Chunk {
    /// Returns the members that have yet to be scrubbed.
    fn remaining(&self) -> Vec<Member> {
        let left = |m: &&Member| !self.done.contains(m) && !self.unresponsive.contains(&m.cs);
        self.members.iter().filter(left).copied().collect()
    }
    /// Returns the servers whose replicas could not be scrubbed.
    fn missing(&self) -> impl Iterator<Item = CsId> {
        self.members.iter().filter(|m| !self.done.contains(m)).map(|m| m.cs)
    }
}

struct Inspection<'a> {
    link: &'a mut Link,
    bar: ProgressBar,
    /// When to print the next progress line. `None` if the bar is visible or the output is JSON.
    next_progress: Option<Instant>,
    total: Total,
    /// Per server, the number of replicas that were not scrubbed because it did not reply or the view kept changing.
    missing: BTreeMap<CsId, u64>,
    seen: BTreeSet<InodeId>,
}

/// Scrubs everything at and below `path`.
pub fn inspect(link: &mut Link, path: &str, as_json: bool) -> Result<ExitCode> {
    let top = attributes(link, path)?;
    let bar = progress_bar(as_json, "scrubbing");
    let next_progress = (!as_json && bar.is_hidden()).then(|| Instant::now() + PROGRESS_INTERVAL);
    let mut i = Inspection {
        link,
        bar,
        next_progress,
        total: Total::default(),
        missing: BTreeMap::new(),
        seen: BTreeSet::new(),
    };
    if top.kind == FileKind::Dir {
        i.scrub_tree(top.ino)?;
    } else {
        i.scrub_files(vec![top.ino])?;
    }
    i.bar.finish_and_clear();
    i.report(path, as_json)
}

impl Inspection<'_> {
    fn scrub_tree(&mut self, top: InodeId) -> Result<()> {
        let mut todo = vec![top];
        let mut files = vec![];
        while let Some(dir) = todo.pop() {
            let mut pages = DirReader::of(dir);
            while let Some(entries) = pages.next(self.link)? {
                for a in entries.into_iter().map(|e| e.attr) {
                    match a.kind {
                        FileKind::Dir => todo.push(a.ino),
                        FileKind::File if a.nlink < 2 || self.seen.insert(a.ino) => files.push(a.ino),
                        _ => {}
                    }
                    if files.len() >= FILES_PER_BATCH {
                        self.scrub_files(std::mem::take(&mut files))?;
                    }
                }
            }
        }
        self.scrub_files(files)
    }

    /// Scrubs all chunks of these files, including members that join during the scrub.
    fn scrub_files(&mut self, files: Vec<InodeId>) -> Result<()> {
        self.total.files += files.len() as u64;
        let mut known: BTreeMap<ChunkId, Chunk> = BTreeMap::new();
        let mut open = files;
        for round in 0..MAX_ROUNDS {
            let gone = self.locate(&mut open, &mut known)?;
            if round == 0 {
                self.total.removed_files += gone;
                self.total.chunks += known.len() as u64;
            }
            let left: Vec<(ChunkId, Member)> =
                known.iter().flat_map(|(c, k)| k.remaining().into_iter().map(|m| (*c, m))).collect();
            if left.is_empty() {
                break;
            }
            self.scrub_replicas(left, &mut known)?;
        }
        for cs in known.values().flat_map(Chunk::missing) {
            *self.missing.entry(cs).or_default() += 1;
        }
        Ok(())
    }
    /// Fetches the chunks and views of `files`, and drops files that were removed or have no chunks. Returns the number
    /// of removed files.
    fn locate(&mut self, files: &mut Vec<InodeId>, known: &mut BTreeMap<ChunkId, Chunk>) -> Result<u64> {
        let ask =
            |link: &mut Link, ino| link.submit(ClientOp::Meta { op: MetaOp::Info { ino }, want: LeaseKind::None });
        let requests: Vec<(InodeId, u64)> = files.drain(..).map(|ino| (ino, ask(self.link, ino))).collect();
        let (mut gone, mut found) = (0, BTreeSet::new());
        for (ino, t) in requests {
            match self.link.wait(t)? {
                Ok(ClientAnswer::Meta(MetaOutcome::Info { attr, layout, chunks, .. })) => {
                    if !chunks.is_empty() {
                        files.push(ino);
                    }
                    for (index, chunk, view) in chunks {
                        let size = layout.chunk_bytes();
                        let bytes = attr.size.saturating_sub(u64::from(index) * size).min(size);
                        self.update_view(known.entry(chunk).or_default(), view, bytes);
                        found.insert(chunk);
                    }
                }
                Err(ClientError::Meta(MetaError::NotFound)) => gone += 1,
                Ok(o) => bail!("unexpected reply from the cluster for inode {ino}: {o:?}"),
                Err(e) => return Err(e).with_context(|| format!("failed to query inode {ino}")),
            }
        }
        // Chunks that have since been truncated or removed have no members left to scrub.
        known.iter_mut().filter(|k| !found.contains(k.0)).for_each(|k| k.1.members.clear());
        Ok(gone)
    }
    fn update_view(&mut self, chunk: &mut Chunk, view: View, bytes: u64) {
        (chunk.members, chunk.bytes) = (view.members, bytes);
        self.bar.inc_length(chunk.remaining().len() as u64 * bytes);
    }

    /// Scrubs these replicas with bounded concurrency.
    fn scrub_replicas(&mut self, mut left: Vec<(ChunkId, Member)>, known: &mut BTreeMap<ChunkId, Chunk>) -> Result<()> {
        let mut requests = BTreeMap::new();
        while !left.is_empty() || !requests.is_empty() {
            while let (true, Some((chunk, m))) = (requests.len() < MAX_IN_FLIGHT, left.last().copied()) {
                left.pop();
                let t = self.link.submit(ClientOp::Inspect { cs: m.cs, chunk });
                requests.insert(t, (chunk, m));
            }
            self.link.poll(Duration::from_millis(50))?;
            self.print_progress();
            for (t, a) in self.link.take_completed() {
                let Some((id, m)) = requests.remove(&t) else { continue };
                let ClientAnswer::Inspected { look, silent } = a? else { bail!("unexpected reply to a scrub request") };
                let Some(chunk) = known.get_mut(&id) else { continue };
                self.bar.inc(chunk.bytes);
                if silent {
                    chunk.unresponsive.insert(m.cs);
                }
                if look.copy == m.replica() || look.found > 0 {
                    self.total.add(&look);
                }
                // If the server has a different replica or none, the next round's view shows whether this one still
                // matters.
                if !silent && look.copy == m.replica() {
                    chunk.done.insert(m);
                }
            }
        }
        Ok(())
    }

    fn print_progress(&mut self) {
        if let Some(next) = self.next_progress.as_mut().filter(|next| Instant::now() >= **next) {
            *next = Instant::now() + PROGRESS_INTERVAL;
            let bytes = terminal::units::bytes(self.bar.position());
            eprintln!(
                "scrubbing: {} replicas ({bytes}) checked, {} files found so far",
                self.total.replicas, self.total.files
            );
        }
    }

    fn report(self, path: &str, as_json: bool) -> Result<ExitCode> {
        let t = &self.total;
        let servers = match self.missing.is_empty() {
            true => vec![],
            false => self.link.status()?.cs,
        };
        let addr = |cs: CsId| servers.iter().find(|s| s.id == cs).map_or("?", |s| s.addr.as_str());
        let complete = self.missing.is_empty() && t.not_compared == 0 && t.pending == 0;
        let healthy = t.lost == 0 && t.pending == 0;
        if as_json {
            let missing: Vec<_> = self.missing.iter().map(|(cs, n)| missing_json(*cs, addr(*cs), *n)).collect();
            let v = json!({ "path": path, "complete": complete, "healthy": healthy, "totals": t, "missing": missing });
            println!("{}", compat::json("scrub", v));
        } else {
            print(path, t);
            for (cs, n) in &self.missing {
                println!(
                    "  NOT SCRUBBED               {n} chunks on chunk server {cs} at {}: it did not respond, or its replicas kept changing",
                    addr(*cs)
                );
            }
        }
        Ok(if complete && healthy { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) })
    }
}
/// Describes a chunk server whose replicas could not be scrubbed.
fn missing_json(cs: CsId, address: &str, chunks: u64) -> serde_json::Value {
    json!({ "cs": cs.0, "address": address, "chunks": chunks })
}
fn print(path: &str, t: &Total) {
    println!("{path}: scrubbed {} files, {} chunks, {} replicas", t.files, t.chunks, t.replicas);
    scrub::print_blocks([t.checked, t.corrupt, t.repaired, t.superseded, t.pending, t.lost]);
    println!("  chunks compared            {} ({} differed)", t.compared, t.differing);
    if t.not_compared > 0 {
        println!(
            "  chunks NOT COMPARED        {}: written during the scrub, or a replica did not respond",
            t.not_compared
        );
    }
    println!("  replicas unusable          {}", t.discarded_replicas);
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::ReplicaId;

    #[test]
    fn missing_servers_keep_their_released_json_keys() {
        assert_eq!(missing_json(CsId(1025), "a", 2), json!({ "cs": 1025, "address": "a", "chunks": 2 }));
    }

    #[test]
    fn new_replicas_are_scrubbed_and_removed_ones_are_not_reported_missing() {
        let m = |cs, replica| Member::new(CsId(cs), ReplicaId(replica));
        let mut c = Chunk { members: vec![m(1, 1), m(2, 2), m(3, 3)], ..Chunk::default() };
        c.done.extend([m(1, 1), m(2, 2)]);
        c.unresponsive.insert(CsId(3));
        assert!(c.remaining().is_empty());
        assert_eq!(c.missing().collect::<Vec<_>>(), [CsId(3)]);
        // The unresponsive member is replaced, and the first server gets a new replica.
        c.members = vec![m(1, 5), m(2, 2), m(4, 4)];
        assert_eq!(c.remaining(), [m(1, 5), m(4, 4)]);
        c.done.extend([m(1, 5), m(4, 4)]);
        assert_eq!((c.remaining().len(), c.missing().count()), (0, 0));
    }
}
