//! The files that all packages hold. Static ones come from `package/`, and the binary generates the commands' man pages and the
//! shell completions.

use super::crates::{self, Crate};
use super::files::{compress, create_dir, find, link, list, read, read_text, recreate_dir, run_tool, write};
use super::{VERSION, licenses};
use crate::arch::Arch;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Source in `package/`, destination, and mode.
const CONFIGURATION: &[(&str, &str, u32)] = &[
    ("etc/pstorage.conf", "etc/pstorage/pstorage.conf", 0o644),
    ("etc/mds.config", "etc/pstorage/mds.config", 0o644),
    ("etc/cs.config", "etc/pstorage/cs.config", 0o644),
    ("etc/logrotate", "etc/logrotate.d/pstorage", 0o644),
    ("libvirt/pstorage", "etc/libvirt/hooks/qemu.d/pstorage", 0o755),
];
/// Source in `package/`, and destination below `share`.
const SHARED: &[(&str, &str)] = &[
    ("etc/bs.list", "doc/pstorage/examples/bs.list"),
    ("examples/ha-cluster.xml", "doc/pstorage/examples/ha-cluster.xml"),
    ("monitoring/alerts.yml", "pstorage/monitoring/alerts.yml"),
    ("monitoring/grafana.json", "pstorage/monitoring/grafana.json"),
    ("debian/copyright", "doc/pstorage/copyright"),
];
/// The other names of the binary.
const ALIASES: &[&str] = &[
    "mdsd",
    "csd",
    "pstorage-mount",
    "pstorage-eventlog",
    "pstorage-stat",
    "pstorage-iscsi",
    "pstorage-hwflush-check",
];
const EMPTY_DIRS: &[&str] = &[
    "etc/pstorage/clusters",
    "etc/pstorage/iscsi",
    "etc/pstorage/map",
    "etc/pstorage/nbd",
    "etc/pstorage/vhost-user",
    "etc/pstorage/web",
    "var/lib/pstorage",
];

/// What differs between the formats.
pub struct Layout {
    /// The directory of `bin` and `share` in the staged tree.
    pub prefix: &'static str,
    /// The same directory after installation.
    pub installed_prefix: &'static str,
    /// The directory of systemd's `system` and `system-generators` in the staged tree.
    pub systemd: &'static str,
    /// The directory below `share/zsh` in which zsh looks for completions.
    pub zsh: &'static str,
    /// The group as which libvirt runs QEMU.
    pub qemu_group: &'static str,
}

pub struct Contents {
    /// The workspace.
    pub root: PathBuf,
    pub arch: Arch,
    /// Holds generated and staged files.
    pub work: PathBuf,
    /// Whether the time of compression matters more than the size.
    pub is_quick: bool,
    pub crates: Vec<Crate>,
    pub licenses: String,
    /// The version of the compiler, unless the given binary was already stripped of it.
    pub rust_version: Option<String>,
    /// The directory of the book's HTML files.
    pub book: Option<PathBuf>,
}

impl Contents {
    pub fn prepare(root: &Path, arch: Arch, program: &Path, work: &Path, is_quick: bool) -> Result<Contents, String> {
        let crates = crates::linked(root, arch)?;
        let (licenses, rust_version) = (licenses::notices(&crates)?, rust_version(program)?);
        let (root, work) = (root.into(), work.into());
        let contents = Contents { root, arch, work, is_quick, crates, licenses, rust_version, book: None };
        write(&contents.program(), read(program)?, 0o755)?;
        let sections = ["--strip-unneeded", "--remove-section=.comment", "--remove-section=.note"];
        run_tool(Command::new(format!("{}-strip", arch.triplet())).args(sections).arg(contents.program()))?;
        if !arch.is_host() {
            let script = format!("#!/bin/sh\nexec {} \"${{0%/*}}/pstorage\" \"$@\"\n", arch.emulator());
            write(&contents.runnable(), script, 0o755)?;
        }
        run_tool(Command::new(contents.runnable()).arg("pages").arg(contents.pages()))?;
        Ok(contents)
    }

    pub fn program(&self) -> PathBuf {
        self.work.join("pstorage")
    }

    /// The binary, or a script that runs it in an emulator.
    pub fn runnable(&self) -> PathBuf {
        if self.arch.is_host() { self.program() } else { self.work.join("emulated") }
    }

    /// The name of the tarball and of the bill of materials, without an extension.
    pub fn release_name(&self) -> String {
        format!("pstorage-{VERSION}-linux-{}", self.arch.machine())
    }

    /// The output of `pstorage pages`.
    pub fn pages(&self) -> PathBuf {
        self.work.join("pages")
    }

    /// Returns an installation script from `package/`, with the shared functions.
    pub fn script(&self, name: &str) -> Result<String, String> {
        let functions = read_text(&self.root.join("package/functions.sh"))?;
        let (_, functions) = functions.split_once("\n\n").ok_or("package/functions.sh has no functions")?;
        Ok(read_text(&self.root.join("package").join(name))?.replace("#FUNCTIONS#\n", functions))
    }

    /// Creates the tree of a package in `stage`.
    pub fn stage(&self, layout: &Layout, stage: &Path) -> Result<(), String> {
        recreate_dir(stage)?;
        let (package, prefix) = (self.root.join("package"), stage.join(layout.prefix));
        let (share, systemd) = (prefix.join("share"), stage.join(layout.systemd));
        let program = format!("{}/bin/pstorage", layout.installed_prefix);
        let copy = |from: &Path, to: &Path, mode| {
            let text = read_text(from)?.replace("/usr/bin/pstorage", &program);
            write(to, text.replace("SOCKET_GROUP=libvirt-qemu", &format!("SOCKET_GROUP={}", layout.qemu_group)), mode)
        };

        ALIASES.iter().try_for_each(|name| link(&prefix.join("bin").join(name), "pstorage"))?;
        std::fs::hard_link(self.program(), prefix.join("bin/pstorage")).map_err(|e| format!("bin/pstorage: {e}"))?;
        link(&prefix.join("sbin/mount.fuse.pstorage"), "../bin/pstorage")?;
        link(&systemd.join("system-generators/pstorage-generator"), &program)?;
        for unit in list(&package.join("systemd"))? {
            copy(&package.join("systemd").join(&unit), &systemd.join("system").join(&unit), 0o644)?;
        }
        CONFIGURATION.iter().try_for_each(|(from, to, mode)| copy(&package.join(from), &stage.join(to), *mode))?;
        SHARED.iter().try_for_each(|(from, to)| copy(&package.join(from), &share.join(to), 0o644))?;
        EMPTY_DIRS.iter().try_for_each(|dir| create_dir(&stage.join(dir)))?;
        for (from, to) in [
            ("pstorage.bash", "bash-completion/completions/pstorage"),
            ("_pstorage", &format!("zsh/{}/_pstorage", layout.zsh)),
            ("pstorage.fish", "fish/vendor_completions.d/pstorage.fish"),
        ] {
            copy(&self.pages().join("completions").join(from), &share.join(to), 0o644)?;
        }
        self.stage_documents(&share)?;
        // The builder's umask must not reach the package.
        run_tool(Command::new("find").arg(stage).args(["-type", "d", "-exec", "chmod", "755", "{}", "+"])).map(drop)
    }

    fn stage_documents(&self, share: &Path) -> Result<(), String> {
        let add = |path: String, text: Vec<u8>| {
            write(&share.join(&path), text, 0o644).and_then(|()| compress(&share.join(&path)))
        };
        for dir in [self.pages().join("man1"), self.pages().join("man8"), self.root.join("package/man")] {
            for name in list(&dir)? {
                let section = name.rsplit('.').next().unwrap_or_default();
                add(format!("man/man{section}/{name}"), read(&dir.join(&name))?)?;
            }
        }
        // The alerts name pages of the manual, and the pages link to each other, so they are not compressed.
        let (docs, mut pages) = (self.root.join("docs"), Vec::new());
        crate::tidy::walk(&docs, Path::new(""), &mut pages)?;
        for page in pages {
            write(&share.join("doc/pstorage").join(&page), read(&docs.join(&page))?, 0o644)?;
        }
        if let Some(book) = &self.book {
            for file in find(book, &["-type", "f", "-not", "-name", ".*"])? {
                write(&share.join("doc/pstorage/html").join(&file), read(&book.join(&file))?, 0o644)?;
            }
        }
        add("doc/pstorage/SECURITY.md".into(), read(&self.root.join("SECURITY.md"))?)?;
        add("doc/pstorage/CHANGELOG.md".into(), read(&self.root.join("CHANGELOG.md"))?)?;
        add("doc/pstorage/libraries".into(), self.licenses.clone().into_bytes())
    }
}

fn rust_version(program: &Path) -> Result<Option<String>, String> {
    let comments = run_tool(Command::new("readelf").arg("--string-dump=.comment").arg(program))?;
    Ok(comments.split_once("rustc version ").and_then(|(_, rest)| rest.split_whitespace().next()).map(String::from))
}
