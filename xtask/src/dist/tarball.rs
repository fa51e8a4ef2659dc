//! The portable tarball. Its binary runs from any directory, and `install.sh` copies the tree to `/usr/local`.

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
    let name = format!("pstorage-{VERSION}-linux-{}", std::env::consts::ARCH);
    let (stage, archive) = (contents.work.join(&name), out.join(format!("{name}.tar.gz")));
    contents.stage(&LAYOUT, &stage)?;
    write(&stage.join("install.sh"), contents.script("tarball/install.sh")?, 0o755)?;
    let time = run_tool(Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(&contents.root))?;
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", &format!("--mtime=@{}", time.trim())]);
    tar.args(["--use-compress-program", if contents.is_quick { "gzip -1n" } else { "gzip -9n" }]);
    run_tool(tar.arg("-cf").arg(&archive).arg("-C").arg(&contents.work).arg(&name))?;
    Ok(archive)
}
