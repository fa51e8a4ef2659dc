//! `deb`: the Debian package. Its files lie in `package`; manual pages of commands and completions are written by the program
//! itself. Standard tools do the rest: dpkg-shlibdeps names libraries, dpkg-deb packs.

use crate::step::{self, cargo};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where it is built, from the workspace.
const OUT: &str = "target/deb";
/// (file of the workspace, place in the package, mode).
const FILES: &[(&str, &str, u32)] = &[
    ("package/systemd/pstorage-mdsd@.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-mdsd.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-csd@.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-csd.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-mounts.service", "lib/systemd/system/", 0o644),
    ("package/init.d/pstorage-mdsd", "etc/init.d/", 0o755),
    ("package/init.d/pstorage-csd", "etc/init.d/", 0o755),
    ("package/init.d/pstorage-mounts", "etc/init.d/", 0o755),
    ("package/etc/pstorage.conf", "etc/pstorage/", 0o644),
    ("package/etc/mds.config", "etc/pstorage/", 0o644),
    ("package/etc/cs.config", "etc/pstorage/", 0o644),
    ("package/etc/logrotate", "etc/logrotate.d/pstorage", 0o644),
    ("package/etc/bs.list", "usr/share/doc/pstorage/examples/", 0o644),
    ("package/debian/copyright", "usr/share/doc/pstorage/", 0o644),
    ("package/debian/postinst", "DEBIAN/", 0o755),
    ("package/debian/prerm", "DEBIAN/", 0o755),
    ("package/debian/postrm", "DEBIAN/", 0o755),
];
/// Names under which the program is called, and what they lead to.
const LINKS: &[(&str, &str)] = &[
    ("usr/bin/mdsd", "pstorage"),
    ("usr/bin/csd", "pstorage"),
    ("usr/bin/pstorage-mount", "pstorage"),
    ("usr/bin/pstorage-eventlog", "pstorage"),
    ("usr/bin/pstorage-stat", "pstorage"),
    ("usr/bin/pstorage-hwflush-check", "pstorage"),
    ("usr/sbin/mount.fuse.pstorage", "../bin/pstorage"),
    ("lib/systemd/system-generators/pstorage-generator", "/usr/bin/pstorage"),
];
/// Completions as the program names them, and where shells look.
const COMPLETIONS: &[(&str, &str)] = &[
    ("pstorage.bash", "usr/share/bash-completion/completions/pstorage"),
    ("_pstorage", "usr/share/zsh/vendor-completions/_pstorage"),
    ("pstorage.fish", "usr/share/fish/vendor_completions.d/pstorage.fish"),
];
const FOLDERS: &[&str] = &["etc/pstorage/clusters", "var/lib/pstorage"];

/// Builds it, with the program that is named or one built now. Returns its path.
pub fn run(root: &Path, args: &[String]) -> Result<PathBuf, String> {
    let program = match args {
        [] => {
            tool(step::program(&cargo()).args(["build", "--release", "-p", "pstorage"]).current_dir(root))?;
            root.join("target/release/pstorage")
        }
        [option, path] if option == "--program" => path.into(),
        _ => return Err("deb takes nothing, or --program FILE for one that is built already".into()),
    };
    let out = root.join(OUT);
    let stage = out.join("stage");
    if stage.exists() {
        std::fs::remove_dir_all(&stage).map_err(|e| format!("{}: {e}", stage.display()))?;
    }
    fill(root, &stage, &program)?;
    pages(root, &out, &stage, &program)?;
    describe(root, &out, &stage)
}

fn tool(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().display().to_string();
    let out = command.output().map_err(|e| format!("{name}: {e}"))?;
    if !out.status.success() {
        return Err(format!("{name}: {}: {}", out.status, String::from_utf8_lossy(&out.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}
fn folder(dir: &Path) -> Result<(), String> {
    std::fs::create_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))
}
fn write(path: &Path, what: impl AsRef<[u8]>, mode: u32) -> Result<(), String> {
    let fail = |e: std::io::Error| format!("{}: {e}", path.display());
    folder(path.parent().unwrap_or(path))?;
    std::fs::write(path, what).map_err(fail)?;
    std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).map_err(fail)
}
fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|e| format!("{}: {e}", path.display()))
}
/// The same bytes at every build.
fn pack(path: &Path) -> Result<(), String> {
    tool(Command::new("gzip").args(["-9nf"]).arg(path)).map(drop)
}

fn fill(root: &Path, stage: &Path, program: &Path) -> Result<(), String> {
    for (from, to, mode) in FILES {
        let to = match to.strip_suffix('/') {
            Some(dir) => stage.join(dir).join(Path::new(from).file_name().unwrap_or_default()),
            None => stage.join(to),
        };
        write(&to, read(&root.join(from))?, *mode)?;
    }
    let exe = stage.join("usr/bin/pstorage");
    write(&exe, read(program)?, 0o755)?;
    tool(
        Command::new("strip")
            .args(["--strip-unneeded", "--remove-section=.comment", "--remove-section=.note"])
            .arg(&exe),
    )?;
    for (link, to) in LINKS {
        let link = stage.join(link);
        folder(link.parent().unwrap_or(&link))?;
        symlink(to, &link).map_err(|e| format!("{}: {e}", link.display()))?;
    }
    FOLDERS.iter().try_for_each(|f| folder(&stage.join(f)))
}

/// Manual pages and completions: written ones lie in the workspace, others come out of the program.
fn pages(root: &Path, out: &Path, stage: &Path, program: &Path) -> Result<(), String> {
    let made = out.join("pages");
    if made.exists() {
        std::fs::remove_dir_all(&made).map_err(|e| format!("{}: {e}", made.display()))?;
    }
    tool(Command::new(program).arg("pages").arg(&made))?;
    for (from, to) in COMPLETIONS {
        write(&stage.join(to), read(&made.join("completions").join(from))?, 0o644)?;
    }
    for dir in [made.join("man1"), made.join("man8"), root.join("package/man")] {
        for entry in std::fs::read_dir(&dir).map_err(|e| format!("{}: {e}", dir.display()))?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let section = name.rsplit('.').next().unwrap_or_default();
            let page = stage.join(format!("usr/share/man/man{section}")).join(&name);
            write(&page, read(&entry.path())?, 0o644)?;
            pack(&page)?;
        }
    }
    Ok(())
}

/// Whose package it is: as Debian's own tools are told.
fn maintainer() -> String {
    let var = |name: &str, usual: &str| std::env::var(name).unwrap_or_else(|_| usual.into());
    format!("{} <{}>", var("DEBFULLNAME", "pstorage"), var("DEBEMAIL", "pstorage@example.org"))
}

/// What dpkg wants to know; then the package itself.
fn describe(root: &Path, out: &Path, stage: &Path) -> Result<PathBuf, String> {
    let version = env!("CARGO_PKG_VERSION");
    let architecture = tool(Command::new("dpkg").arg("--print-architecture"))?.trim().to_owned();
    let date = tool(Command::new("git").args(["log", "-1", "--format=%aD"]).current_dir(root))?;
    let doc = stage.join("usr/share/doc/pstorage");
    let log = format!(
        "pstorage ({version}) unstable; urgency=medium\n\n  * Everything that users notice is in CHANGELOG.md.gz.\n\n -- {}  {}\n",
        maintainer(),
        date.trim()
    );
    for (name, text) in [
        ("changelog", log.into_bytes()),
        ("CHANGELOG.md", read(&root.join("CHANGELOG.md"))?),
        ("libraries", libraries(root)?.into_bytes()),
    ] {
        write(&doc.join(name), text, 0o644)?;
        pack(&doc.join(name))?;
    }
    // It wants a source package around it, of which it reads the names only.
    let source = out.join("source");
    write(&source.join("debian/control"), "Source: pstorage\n\nPackage: pstorage\nArchitecture: any\n", 0o644)?;
    let exe = stage.join("usr/bin/pstorage");
    let depends = tool(Command::new("dpkg-shlibdeps").args(["-O", "-e"]).arg(exe).current_dir(&source))?;
    let depends = depends.trim().strip_prefix("shlibs:Depends=").ok_or("dpkg-shlibdeps named no libraries")?.to_owned();
    let size = tool(Command::new("du").args(["-sk", "--exclude=DEBIAN"]).arg(stage))?;
    let control = String::from_utf8_lossy(&read(&root.join("package/debian/control"))?)
        .replace("@VERSION@", version)
        .replace("@ARCHITECTURE@", &architecture)
        .replace("@MAINTAINER@", &maintainer())
        .replace("@SIZE@", size.split_whitespace().next().unwrap_or("0"))
        .replace("@DEPENDS@", &depends);
    write(&stage.join("DEBIAN/control"), control, 0o644)?;
    let files = tool(Command::new("find").args([".", "-type", "f", "-not", "-path", "./DEBIAN/*"]).current_dir(stage))?;
    let mut files: Vec<&str> = files.lines().map(|f| f.trim_start_matches("./")).collect();
    files.sort();
    // Whoever changes these keeps the changes.
    let kept: String = files.iter().filter(|f| f.starts_with("etc/")).map(|f| format!("/{f}\n")).collect();
    write(&stage.join("DEBIAN/conffiles"), kept, 0o644)?;
    let sums = tool(Command::new("md5sum").args(&files).current_dir(stage))?;
    write(&stage.join("DEBIAN/md5sums"), sums, 0o644)?;
    let package = out.join(format!("pstorage_{version}_{architecture}.deb"));
    tool(Command::new("dpkg-deb").args(["--root-owner-group", "--build"]).arg(stage).arg(&package))?;
    Ok(package)
}

/// Names, licences and notices of the libraries in the program; each text once.
fn libraries(root: &Path) -> Result<String, String> {
    let tree = ["tree", "-p", "pstorage", "-e", "normal", "--prefix", "none", "--format", "{p}", "--locked"];
    let tree = tool(step::program(&cargo()).args(tree).current_dir(root))?;
    let inside: BTreeSet<(&str, &str)> =
        tree.lines().filter_map(|l| l.split_once(" v")).map(|(n, v)| (n, v.split(' ').next().unwrap_or(v))).collect();
    let metadata =
        tool(step::program(&cargo()).args(["metadata", "--format-version=1", "--locked"]).current_dir(root))?;
    let metadata: Value = serde_json::from_str(&metadata).map_err(|e| format!("cargo metadata: {e}"))?;
    let mut names = String::new();
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for p in metadata["packages"].as_array().into_iter().flatten().filter(|p| !p["source"].is_null()) {
        let field = |name: &str| p[name].as_str().unwrap_or_default();
        if !inside.contains(&(field("name"), field("version"))) {
            continue;
        }
        let name = format!("{} {}", field("name"), field("version"));
        names.push_str(&format!("{name}: {}\n", field("license")));
        let dir = Path::new(field("manifest_path")).parent().map(Path::to_path_buf).unwrap_or_default();
        for entry in std::fs::read_dir(&dir).into_iter().flatten().flatten() {
            let file = entry.file_name().to_string_lossy().to_uppercase();
            let legal = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|l| file.starts_with(l));
            if let (true, Ok(text)) = (legal, std::fs::read_to_string(entry.path())) {
                texts.entry(text.trim().to_owned()).or_default().push(name.clone());
            }
        }
    }
    let texts = texts.iter().map(|(text, who)| format!("\n{}\n{}\n\n{text}\n", "=".repeat(80), who.join(", ")));
    Ok(names + &texts.collect::<String>())
}
