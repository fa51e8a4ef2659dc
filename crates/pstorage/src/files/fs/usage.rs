//! `fs du`: sums the sizes below directories, reading one page of entries at a time.

use super::path;
use anyhow::{Context, Result};
use client::{ClientAnswer, ClientOp, Extent};
use connect::link::Link;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use terminal::compat;
use terminal::units;
use types::{ChunkId, InodeId, View};
use wire::LeaseKind;
use wire::names::{Attr, FileKind, MetaOp, MetaOutcome};

/// Maximum number of files queried concurrently.
const MAX_IN_FLIGHT: usize = 64;

/// Show the space used below paths in the cluster. Hard-linked files are counted once.
#[derive(clap::Args)]
#[command(
    disable_help_flag = true,
    after_help = "Examples:
  pstorage -c dev fs du -h /share            show the size and file count of each directory
  pstorage -c dev fs du -sh /share /home     show one total per path
  pstorage -c dev fs du -s -a /images        also show the space that all replicas use
  pstorage -c dev fs du -d 1 --json /

The columns are SIZE, ALLOCATED (with -a), the number of files, and the path. SIZE is the apparent size, including holes.
ALLOCATED is the space used on chunk servers by all replicas. Files of up to 2 KiB may be stored inline with the metadata and
then use none. With -a, the command queries the chunk servers for every file."
)]
pub struct Du {
    /// Print only a total for each path.
    #[arg(short, long, alias = "summarise", conflicts_with = "depth")]
    summarize: bool,
    /// Print directories at most N levels below each path.
    #[arg(short, long, value_name = "N")]
    depth: Option<usize>,
    /// Print sizes in human-readable units, such as 1.5 GiB.
    #[arg(short = 'h', long, alias = "human")]
    human_readable: bool,
    /// Also show the space allocated on chunk servers.
    #[arg(short, long)]
    allocated: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Print help.
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
    /// Paths in the cluster.
    #[arg(default_value = "/")]
    paths: Vec<String>,
}

/// Totals for a file or directory tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Sum {
    bytes: u64,
    allocated: u64,
    files: u64,
    dirs: u64,
}
impl Sum {
    fn add(&mut self, o: Sum) {
        self.bytes += o.bytes;
        self.allocated += o.allocated;
        self.files += o.files;
        self.dirs += o.dirs;
    }
}

/// A directory that is being counted.
struct OpenDir {
    path: Vec<u8>,
    /// Subdirectories that have yet to be counted.
    todo: Vec<(InodeId, Vec<u8>)>,
    sum: Sum,
}

struct Counter<'a> {
    link: &'a mut Link,
    /// Hard-linked files that have already been counted.
    seen: BTreeSet<InodeId>,
    allocated: bool,
    lines: usize,
    out: Printer,
}

pub fn du(link: &mut Link, a: &Du) -> Result<()> {
    let lines = if a.summarize { 0 } else { a.depth.unwrap_or(usize::MAX) };
    let out = Printer { human: a.human_readable, allocated: a.allocated, json: a.json, all: vec![] };
    let mut c = Counter { link, seen: BTreeSet::new(), allocated: a.allocated, lines, out };
    for p in &a.paths {
        let (attr, _) = path::resolve(c.link, p)?;
        let name = if p.len() > 1 { p.trim_end_matches('/') } else { p };
        if attr.kind == FileKind::Dir {
            c.count_tree(attr.ino, name.as_bytes().to_vec())?;
        } else {
            let sum = c.count_files(vec![attr])?;
            c.out.line(name.as_bytes(), &sum);
        }
    }
    c.out.end()
}

impl Counter<'_> {
    /// Counts a directory tree depth first, without recursion.
    fn count_tree(&mut self, ino: InodeId, path: Vec<u8>) -> Result<()> {
        let mut open = vec![self.open(ino, path)?];
        while let Some(top) = open.last_mut() {
            if terminal::output::is_closed() {
                break;
            }
            if let Some((ino, name)) = top.todo.pop() {
                let path = [top.path.strip_suffix(b"/").unwrap_or(&top.path), b"/", &name].concat();
                let next = self.open(ino, path)?;
                open.push(next);
                continue;
            }
            let Some(done) = open.pop() else { break };
            if open.len() <= self.lines {
                self.out.line(&done.path, &done.sum);
            }
            if let Some(above) = open.last_mut() {
                above.sum.add(done.sum);
            }
        }
        Ok(())
    }
    /// Counts the files directly inside a directory and collects its subdirectories.
    fn open(&mut self, ino: InodeId, path: Vec<u8>) -> Result<OpenDir> {
        let mut o = OpenDir { path, todo: vec![], sum: Sum { dirs: 1, ..Sum::default() } };
        let mut pages = path::DirReader::of(ino);
        while let Some(entries) = pages.next(self.link)? {
            let mut files = vec![];
            for e in entries {
                match (e.attr.kind, e.certain) {
                    (FileKind::Dir, _) => o.todo.push((e.attr.ino, e.name)),
                    (_, true) => files.push(e.attr),
                    // A client may be writing the file, so the listed size may be stale.
                    (_, false) => match self.link.meta(MetaOp::Getattr { ino: e.attr.ino })? {
                        Ok(o) => files.push(path::attr(o)?.0),
                        Err(_) => continue, // Removed since it was listed.
                    },
                }
            }
            o.sum.add(self.count_files(files)?);
        }
        o.todo.reverse();
        Ok(o)
    }
    fn count_files(&mut self, files: Vec<Attr>) -> Result<Sum> {
        let mut sum = Sum::default();
        let mut ask = VecDeque::new();
        for a in files {
            if a.nlink > 1 && !self.seen.insert(a.ino) {
                continue;
            }
            sum.files += 1;
            sum.bytes += a.size;
            if self.allocated && a.kind == FileKind::File && a.size > 0 {
                ask.push_back(a);
            }
        }
        sum.allocated = self.query_allocated(ask)?;
        Ok(sum)
    }
    /// Returns the bytes allocated on chunk servers for these files.
    fn query_allocated(&mut self, mut files: VecDeque<Attr>) -> Result<u64> {
        let mut requests = VecDeque::new();
        let mut sum = 0;
        loop {
            while let (true, Some(a)) = (requests.len() < MAX_IN_FLIGHT, files.front()) {
                let ino = a.ino;
                let info = ClientOp::Meta { op: MetaOp::Info { ino }, want: LeaseKind::None };
                let info = self.link.submit(info);
                let runs = self.link.submit(ClientOp::Extents { ino, offset: 0, length: a.size });
                requests.push_back((ino, info, runs));
                files.pop_front();
            }
            let Some((ino, info, runs)) = requests.pop_front() else { break };
            let (info, runs) = (self.link.wait(info)?, self.link.wait(runs)?);
            self.link.submit(ClientOp::Close { ino });
            match (info, runs) {
                (
                    Ok(ClientAnswer::Meta(MetaOutcome::Info { layout, inline: false, chunks, .. })),
                    Ok(ClientAnswer::Extents(r)),
                ) => {
                    sum += replicated_bytes(layout.chunk_bytes(), &chunks, &r);
                }
                (Ok(_), Ok(_)) => {}
                (Err(client::ClientError::Meta(wire::names::MetaError::NotFound)), _) => {} // Removed since it was listed.
                (Err(e), _) | (_, Err(e)) => return Err(e).context(format!("failed to query inode {ino}")),
            }
        }
        while self.link.outstanding() > MAX_IN_FLIGHT {
            self.link.poll(Duration::from_millis(10))?;
        }
        self.link.take_completed();
        Ok(sum)
    }
}

/// Returns the bytes used by all replicas: each data extent counts once per member of its chunk.
fn replicated_bytes(chunk: u64, chunks: &[(u32, ChunkId, View)], runs: &[Extent]) -> u64 {
    let many: BTreeMap<u64, u64> = chunks.iter().map(|c| (u64::from(c.0), c.2.members.len() as u64)).collect();
    let members = |index: u64| many.get(&index).copied().unwrap_or(0);
    let mut sum = 0;
    for r in runs.iter().filter(|r| r.data) {
        let (mut at, end) = (r.offset, r.offset + r.length);
        while at < end {
            let n = (chunk - at % chunk).min(end - at);
            let blocks = n.div_ceil(u64::from(types::BLOCK)) * u64::from(types::BLOCK);
            sum += blocks * members(at / chunk);
            at += n;
        }
    }
    sum
}

struct Printer {
    human: bool,
    allocated: bool,
    json: bool,
    all: Vec<serde_json::Value>,
}
impl Printer {
    fn size(&self, n: u64) -> String {
        if self.human { units::bytes(n) } else { n.to_string() }
    }
    fn line(&mut self, path: &[u8], s: &Sum) {
        if self.json {
            let allocated = self.allocated.then_some(s.allocated);
            let mut object =
                json!({ "bytes": s.bytes, "allocated": allocated, "files": s.files, "directories": s.dirs });
            terminal::escape::set_json_name(&mut object, "path", path);
            self.all.push(object);
            return;
        }
        let allocated = if self.allocated { format!("{:>14} ", self.size(s.allocated)) } else { String::new() };
        println!("{:>14} {allocated}{:>9} {}", self.size(s.bytes), s.files, terminal::escape::bytes(path));
    }
    fn end(self) -> Result<()> {
        if self.json {
            println!("{}", compat::json("fs du", self.all));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{CsId, Member, ReplicaId};

    #[test]
    fn each_replica_counts_and_holes_do_not() {
        let view = |n: u32| View {
            members: (1..=n).map(|i| Member { cs: CsId(i), copy: ReplicaId(i) }).collect(),
            ..View::default()
        };
        let chunks = [(0, ChunkId(7), view(3)), (2, ChunkId(9), view(2))];
        let run = |offset, length, data| Extent { offset, length, data };
        let chunk = 1 << 20;
        assert_eq!(replicated_bytes(chunk, &chunks, &[run(0, 100, true)]), 3 * 4096);
        assert_eq!(replicated_bytes(chunk, &chunks, &[run(0, chunk, false)]), 0);
        assert_eq!(replicated_bytes(chunk, &chunks, &[run(0, 8192, true), run(8192, chunk, false)]), 3 * 8192);
        assert_eq!(
            replicated_bytes(chunk, &chunks, &[run(chunk - 4096, 2 * chunk, true)]),
            3 * 4096 + 2 * (chunk - 4096)
        );
    }
}
