//! Asks or warns before an `fs` command deletes snapshots together with their file.

use crate::observer::Terminal;
use anyhow::Result;
use manage::Observer;
use transfer::endangered::Endangered;
use types::plural;

/// The number of files that are named.
const LISTED_MAX: usize = 10;

/// The flag of the commands that can replace or remove files.
#[derive(clap::Args)]
pub struct Consent {
    /// Do not ask before deleting snapshots with their file. Without a terminal, the command only warns.
    #[arg(short, long)]
    yes: bool,
}

impl Consent {
    /// Warns about the files, and returns whether [`confirm`] must follow.
    pub fn warn(&self, files: &[Endangered]) -> bool {
        let terminal = Terminal::default().assuming_yes(self.yes);
        for Endangered { path, snapshots } in files.iter().take(LISTED_MAX) {
            let count = if *snapshots == 1 {
                "its snapshot".into()
            } else {
                format!("its {}", plural::count(snapshots, "snapshot"))
            };
            terminal.warn(&format!("this command deletes the file {path:?} with {count}"));
        }
        if files.len() > LISTED_MAX {
            terminal.warn(&format!(
                "it also deletes the snapshots of {}",
                plural::count(files.len() - LISTED_MAX, "more file")
            ));
        }
        !files.is_empty() && terminal.can_ask()
    }
}

pub fn confirm() -> Result<()> {
    Terminal::default()
        .confirm("To keep a snapshot, first copy it with `pstorage fs clone FILE@NAME TARGET`. Continue?")
}
