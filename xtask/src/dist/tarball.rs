//! The portable tarball, and the archive of the book. The tarball's binary runs from any directory, and `install.sh` copies the
//! tree to `/usr/local`.

use super::VERSION;
use super::contents::{Contents, Layout};
use super::files::{run_tool, write};
use std::path::{Path, PathBuf};
use std::process::Command;

const LAYOUT: Layout = Layout {
    prefix: "",
    installed_prefix: "/usr/local",
    systemd: "lib/systemd",
    zsh: "site-functions",
    qemu_group: "libvirt-qemu",
};

pub fn build(contents: &Contents, out: &Path) -> Result<PathBuf, String> {
    let name = contents.release_name();
    let stage = contents.work.join(&name);
    contents.stage(&LAYOUT, &stage)?;
    let script = contents.script("tarball/install.sh")?.replace("@MACHINE@", contents.arch.machine());
    write(&stage.join("install.sh"), script, 0o755)?;
    pack(contents, &name, out)
}

/// Returns `None` if there is no book.
pub fn build_book(contents: &Contents, out: &Path) -> Result<Option<PathBuf>, String> {
    let (Some(book), name) = (&contents.book, format!("pstorage-book-{VERSION}")) else { return Ok(None) };
    run_tool(Command::new("cp").arg("-rl").arg(book).arg(contents.work.join(&name)))?;
    pack(contents, &name, out).map(Some)
}

/// Archives the directory `name` of the work directory, with the time of the last commit.
fn pack(contents: &Contents, name: &str, out: &Path) -> Result<PathBuf, String> {
    let archive = out.join(format!("{name}.tar.gz"));
    let time = run_tool(Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(&contents.root))?;
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", &format!("--mtime=@{}", time.trim())]);
    tar.args(["--mode=go=rX", "--use-compress-program", if contents.is_quick { "gzip -1n" } else { "gzip -9n" }]);
    run_tool(tar.arg("-cf").arg(&archive).arg("-C").arg(&contents.work).arg(name))?;
    Ok(archive)
}
