//! `fs mv`: renames files and directories in the cluster without copying data.

use super::path;
use super::target::{Destination, SourceEntry, resolve_destination, resolve_source};
use anyhow::{Result, bail};
use connect::link::Link;
use serde_json::json;
use wire::names::{FileKind, MetaError, MetaOp, RenameMode};

/// Move or rename files and directories in the cluster.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c dev fs mv /a.txt /b.txt        rename; an existing target is replaced atomically
  pstorage -c dev fs mv /a.txt /c /dir       move into an existing directory
  pstorage -c dev fs mv -n /a.txt /b.txt     rename only if /b.txt does not exist")]
pub struct Mv {
    /// Fail if the target exists, instead of replacing it.
    #[arg(short, long)]
    no_replace: bool,
    /// Treat the target as the new name, even if it is an existing directory (which must then be empty).
    #[arg(short = 'T', long)]
    no_target_directory: bool,
    /// Print the moved paths as JSON.
    #[arg(long)]
    json: bool,
    /// Paths in the cluster. The last one is the target.
    #[arg(required = true, num_args = 2.., value_names = ["SRC", "DST"])]
    paths: Vec<String>,
}

pub fn mv(link: &mut Link, a: &Mv) -> Result<()> {
    let Some((target, sources)) = a.paths.split_last() else { bail!("specify a source and a target") };
    let mut moved = vec![];
    for source in sources {
        let from = resolve_source(link, source)?;
        let to = resolve_destination(link, target, &from.name, a.no_target_directory, sources.len() > 1)?;
        move_source(link, &from, &to, a.no_replace)?;
        moved.push(json!({ "from": from.display_path, "to": to.display_path }));
    }
    if a.json {
        println!("{}", json!({ "moved": moved }));
    }
    Ok(())
}

fn move_source(link: &mut Link, from: &SourceEntry, to: &Destination, no_replace: bool) -> Result<()> {
    if (from.parent, &from.name) == (to.parent, &to.name) {
        bail!("`{}` and `{}` are the same file", from.display_path, to.display_path);
    }
    let dir = from.attr.kind == FileKind::Dir;
    match &to.old {
        Some(_) if no_replace => bail!("`{}` already exists; `{}` was not moved", to.display_path, from.display_path),
        // A rename between two links to the same file does nothing, but a move must remove the source name.
        Some(old) if old.ino == from.attr.ino => return path::unlink(link, from.parent, from.name.clone()),
        Some(old) if dir && old.kind != FileKind::Dir => {
            bail!("cannot overwrite non-directory `{}` with directory `{}`", to.display_path, from.display_path)
        }
        Some(old) if !dir && old.kind == FileKind::Dir => {
            bail!("cannot overwrite directory `{}` with non-directory `{}`", to.display_path, from.display_path)
        }
        _ => {}
    }
    let op = MetaOp::Rename {
        parent: from.parent,
        name: from.name.clone(),
        to_parent: to.parent,
        to_name: to.name.clone(),
        mode: if no_replace { RenameMode::NoReplace } else { RenameMode::Replace },
        keep: false,
    };
    match link.meta(op)? {
        Ok(_) => Ok(()),
        Err(MetaError::Invalid) if dir => {
            bail!("cannot move `{}` into itself, `{}`", from.display_path, to.display_path)
        }
        Err(MetaError::NotEmpty) => bail!("cannot overwrite `{}`: directory not empty", to.display_path),
        Err(MetaError::Exists) => bail!("`{}` already exists; `{}` was not moved", to.display_path, from.display_path),
        Err(e) => bail!("failed to move `{}` to `{}`: {e}", from.display_path, to.display_path),
    }
}
