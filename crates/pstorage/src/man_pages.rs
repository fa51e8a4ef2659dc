//! Generates man pages and shell completions for packaging, from the same definitions as `--help`.

use anyhow::{Context, Result};
use clap::{Command, CommandFactory};
use clap_complete::Shell;
use clap_mangen::Man;
use std::fs::File;
use std::path::{Path, PathBuf};
use terminal::exit;

/// Generate man pages and shell completions.
#[derive(clap::Args)]
pub struct Pages {
    /// Output directory. `man1`, `man8`, `crm` and `completions` are created in it.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// The SEE ALSO entries of each page.
const SEE_ALSO: &[(&str, &str)] = &[
    ("pstorage", "pstorage-overview(7), pstorage-discovery(7), pstorage-config-files(7)"),
    ("pstorage-init", "pstorage-join(1), pstorage-host(1), pstorage-service(1), pstorage-config-files(7)"),
    ("pstorage-join", "pstorage-init(1), pstorage-host(1), pstorage-service(1), pstorage-config-files(7)"),
    ("pstorage-host", "pstorage-join(1), pstorage-node(1), pstorage-host-manager(1)"),
    ("pstorage-mds", "mdsd(1), pstorage-service(1), pstorage-auth(1), pstorage-discovery(7)"),
    ("pstorage-cs", "csd(1), pstorage-disk(1), pstorage-service(1), pstorage-ssd(7)"),
    ("pstorage-auth", "pstorage-key(1), pstorage-join(1), pstorage-config-files(7)"),
    ("pstorage-event", "pstorage-eventlog(1), pstorage-status(1), journalctl(1)"),
    ("pstorage-make-mds", "mdsd(1), pstorage-service(1), pstorage-auth-node(1), pstorage-discovery(7)"),
    ("pstorage-make-cs", "csd(1), pstorage-service(1), pstorage-rm-cs(1), pstorage-ssd(7)"),
    ("pstorage-disk", "pstorage-status(1), pstorage-cs(1), smartctl(8), fstab(5)"),
    ("pstorage-configure-cs", "pstorage-make-cs(1), pstorage-service(1), pstorage-ssd(7)"),
    ("pstorage-advise-configuration", "pstorage-configure-cs(1), pstorage-ssd(7)"),
    ("pstorage-mount", "mount(8), umount(8), fstab(5), pstorage-service(1), pstorage-ssd(7)"),
    ("pstorage-service", "mdsd(1), csd(1), pstorage-mds(1), pstorage-cs(1), pstorage-config-files(7)"),
    ("pstorage-revoke", "pstorage-locks(1), pstorage-auth-node(1)"),
    ("pstorage-hwflush-check", "pstorage-ssd(7), pstorage-cs(1), hdparm(8)"),
    (
        "pstorage-web",
        "pstorage-web-expose(1), pstorage-web-user(1), pstorage-web-token(1), pstorage-status(1), pstorage-config-files(7)",
    ),
    ("pstorage-discover", "pstorage-discovery(7)"),
    ("pstorage-auth-node", "pstorage-config-files(7)"),
    ("pstorage-get-event", "pstorage-eventlog(1), pstorage-status(1), journalctl(1)"),
    (
        "pstorage-volume",
        "pstorage-nbd(1), pstorage-vhost-user(1), pstorage-iscsi(1), pstorage-volume-map(1), pstorage-attr(1)",
    ),
    ("pstorage-vhost-user", "pstorage-volume(1), pstorage-nbd(1)"),
    ("pstorage-libvirt-hook", "pstorage-volume-migrate(1), pstorage-nbd(1), virsh(1)"),
    ("pstorage-proxmox", "pstorage-volume(1), pstorage-volume-map(1), pvesm(1)"),
    ("pstorage-map", "pstorage-unmap(1), pstorage-showmapped(1), pstorage-volume(1)"),
    ("pstorage-unmap", "pstorage-map(1), pstorage-showmapped(1)"),
    ("pstorage-nbd", "pstorage-volume(1), nbdinfo(1), qemu-img(1)"),
    ("pstorage-iscsi", "pstorage-iscsi(7), pstorage-volume(1), iscsiadm(8)"),
    ("pstorage-agent", "pstorage-node(1), pstorage-group(1), pstorage-lock(1), pstorage-config-files(7)"),
    ("pstorage-node", "pstorage-agent(1), pstorage-fs-revoke(1), pstorage-config(1)"),
    ("pstorage-group", "pstorage-agent(1), pstorage-node(1)"),
    ("pstorage-lock", "pstorage-agent(1), pstorage-fs-locks(1), flock(1)"),
    ("pstorage-ha", "pstorage-ha-manager(1), pstorage-agent(1), pstorage-node(1)"),
    ("pstorage-share", "pstorage-ha(1), pstorage-mount(1), nfs(5), smbclient(1)"),
    ("crm_verify", "pstorage-ha-verify(1), pstorage-ha-simulate(1)"),
    ("mdsd", "pstorage-mds(1), pstorage-service(1), pstorage-config-files(7)"),
    ("csd", "pstorage-cs(1), pstorage-service(1), pstorage-config-files(7)"),
];
/// Commands whose page is named after the symlink that runs them.
const LINKS: [&str; 2] = ["mdsd", "csd"];

pub fn pages(command: Command, a: &Pages) -> Result<()> {
    let named = |root: Command, link: &'static str| root.mut_subcommand(link, |c| c.display_name(link).bin_name(link));
    let mut root = LINKS.into_iter().fold(command.disable_help_subcommand(true), named);
    root.build();
    let make = |name: &str| -> Result<PathBuf> {
        let dir = a.dir.join(name);
        std::fs::create_dir_all(&dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
        Ok(dir)
    };
    write(&root, &make("man1")?)?;
    // Pacemaker has a page of the same name, so this one goes into the package that holds the link.
    let mut crm_verify = ha_cli::CrmVerify::command();
    crm_verify.build();
    write(&crm_verify, &make("crm")?)?;
    for tool in ha_cli::CrmTool::command().get_subcommands().filter(|tool| !tool.is_hide_set()) {
        let mut tool = tool.clone();
        tool.build();
        write(&tool, &make("crm")?)?;
    }
    // mount(8) and its helpers belong in section 8.
    std::fs::write(make("man8")?.join("mount.fuse.pstorage.8"), ".so man1/pstorage-mount.1\n")?;
    let completions = make("completions")?;
    for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
        clap_complete::generate_to(shell, &mut root, "pstorage", &completions)
            .context("failed to write shell completions")?;
    }
    Ok(())
}

/// Writes the page of a command and those of all its subcommands.
fn write(command: &Command, dir: &Path) -> Result<()> {
    let name = command.get_display_name().unwrap_or(command.get_name()).to_owned();
    let path = dir.join(format!("{name}.1"));
    let page = page(&name, command).with_context(|| format!("failed to render `{}`", path.display()))?;
    std::io::Write::write_all(&mut File::create(&path)?, &page)
        .with_context(|| format!("failed to write `{}`", path.display()))?;
    command.get_subcommands().filter(|c| !c.is_hide_set()).try_for_each(|c| write(c, dir))
}

fn page(name: &str, command: &Command) -> Result<Vec<u8>> {
    let man = Man::new(command.clone());
    // Omit the date, so that builds are reproducible.
    let title = format!(".TH {} 1 \"\" \"pstorage {}\" pstorage\n", name.to_uppercase(), env!("CARGO_PKG_VERSION"));
    let mut out = title.into_bytes();
    man.render_name_section(&mut out)?;
    man.render_synopsis_section(&mut out)?;
    man.render_description_section(&mut out)?;
    man.render_options_section(&mut out)?;
    if command.get_subcommands().any(|c| !c.is_hide_set()) {
        man.render_subcommands_section(&mut out)?;
    }
    let mut text = after_help(&command.get_after_help().map(ToString::to_string).unwrap_or_default());
    text.push_str(".SH EXIT STATUS\n");
    if name == "pstorage" {
        for (code, meaning) in exit::CODES {
            text.push_str(&format!(".TP\n.B {code}\n{}\n", escape_roff(meaning)));
        }
    } else if name == crate::nodes::ha::CRM_VERIFY {
        text.push_str("See the notes above.\n");
    } else {
        text.push_str("See\n.BR pstorage (1).\n");
    }
    let see = SEE_ALSO.iter().find(|s| s.0 == name).map_or(String::new(), |s| format!(", {}", s.1));
    let own = if name == "pstorage" { "" } else { "pstorage(1)" };
    let see = format!("{own}{see}");
    text.push_str(&format!(".SH SEE ALSO\n{}\n", escape_roff(see.trim_start_matches(", "))));
    out.extend(text.into_bytes());
    Ok(out)
}

/// Converts the text that follows the options in `--help` to roff. Examples keep their layout and prose is filled.
fn after_help(text: &str) -> String {
    let mut out = String::new();
    let mut notes = false;
    for block in text.split("\n\n").filter(|b| !b.trim().is_empty()) {
        match block.split_once('\n') {
            Some((first, rest)) if first.starts_with("Example") => {
                out.push_str(&format!(".SH EXAMPLES\n.nf\n{}\n.fi\n", escape_roff(rest)));
            }
            _ => {
                out.push_str(if notes { ".PP\n" } else { ".SH NOTES\n" });
                notes = true;
                out.push_str(&format!("{}\n", escape_roff(block)));
            }
        }
    }
    out
}

/// Escapes text for roff.
fn escape_roff(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    let lines = text.lines().map(|l| if l.starts_with(['.', '\'']) { format!("\\&{l}") } else { l.to_owned() });
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_stay_as_they_are_and_prose_is_filled() {
        let text = after_help("Examples:\n  a -b\n  .c\n\nSome words,\nand more.\n\nOthers.");
        let want = ".SH EXAMPLES\n.nf\n  a \\-b\n  .c\n.fi\n.SH NOTES\nSome words,\nand more.\n.PP\nOthers.\n";
        assert_eq!(text, want);
        assert_eq!(escape_roff(".x\\"), "\\&.x\\e");
    }
}
