//! `fs du`.

use anyhow::Result;
use serde_json::json;
use session::link::Link;
use terminal::{compat, escape, units};
use transfer::usage::Counter;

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

pub fn du(link: &mut Link, a: &Du) -> Result<()> {
    let deepest = if a.summarize { 0 } else { a.depth.unwrap_or(usize::MAX) };
    let size = |n: u64| if a.human_readable { units::bytes(n) } else { n.to_string() };
    let (mut counter, mut all) = (Counter::new(link, a.allocated), vec![]);
    for top in &a.paths {
        counter.count(top, |path, depth, s| {
            if depth <= deepest && a.json {
                let allocated = a.allocated.then_some(s.allocated);
                let mut object =
                    json!({ "bytes": s.bytes, "allocated": allocated, "files": s.files, "directories": s.dirs });
                escape::set_json_name(&mut object, "path", path);
                all.push(object);
            } else if depth <= deepest {
                let allocated = if a.allocated { format!("{:>14} ", size(s.allocated)) } else { String::new() };
                println!("{:>14} {allocated}{:>9} {}", size(s.bytes), s.files, escape::bytes(path));
            }
            super::while_output_is_open()
        })?;
    }
    if !counter.is_exact() {
        eprintln!(
            "pstorage: warning: the figures are estimates, because the writers or the servers of some files do not answer; see \
             `pstorage status`"
        );
    }
    if a.json {
        println!("{}", compat::json("fs du", all));
    }
    Ok(())
}
