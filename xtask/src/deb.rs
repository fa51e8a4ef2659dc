//! `cargo xtask deb`: builds the Debian packages. Static files come from `package/`, and the binary generates the
//! commands' man pages and the shell completions. dpkg-shlibdeps finds the library dependencies, and dpkg-deb packs the
//! result.

use crate::step::{self, cargo};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The output directory, relative to the workspace root.
const OUTPUT_DIR: &str = "target/deb";
/// Source in the workspace, destination in the package, and mode. A destination that ends in `/` is a directory.
const FILES: &[(&str, &str, u32)] = &[
    ("package/systemd/pstorage-mdsd@.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-mdsd.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-csd@.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-csd.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-mounts.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-agent.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-host-manager.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-ha.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-disks.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-nbd@.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-vhost-user@.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-iscsi@.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-map@.service", "lib/systemd/system/", 0o644),
    ("package/systemd/pstorage-web@.service", "lib/systemd/system/", 0o644),
    ("package/init.d/pstorage-mdsd", "etc/init.d/", 0o755),
    ("package/init.d/pstorage-csd", "etc/init.d/", 0o755),
    ("package/init.d/pstorage-mounts", "etc/init.d/", 0o755),
    ("package/init.d/pstorage-agent", "etc/init.d/", 0o755),
    ("package/etc/pstorage.conf", "etc/pstorage/", 0o644),
    ("package/etc/mds.config", "etc/pstorage/", 0o644),
    ("package/etc/cs.config", "etc/pstorage/", 0o644),
    ("package/etc/logrotate", "etc/logrotate.d/pstorage", 0o644),
    ("package/libvirt/pstorage", "etc/libvirt/hooks/qemu.d/", 0o755),
    ("package/etc/bs.list", "usr/share/doc/pstorage/examples/", 0o644),
    ("package/examples/ha-cluster.xml", "usr/share/doc/pstorage/examples/", 0o644),
    ("package/monitoring/alerts.yml", "usr/share/pstorage/monitoring/", 0o644),
    ("package/monitoring/grafana.json", "usr/share/pstorage/monitoring/", 0o644),
    ("package/debian/copyright", "usr/share/doc/pstorage/", 0o644),
    ("package/debian/postinst", "DEBIAN/", 0o755),
    ("package/debian/prerm", "DEBIAN/", 0o755),
    ("package/debian/postrm", "DEBIAN/", 0o755),
];
/// Symbolic links to the binary, and their targets.
const LINKS: &[(&str, &str)] = &[
    ("usr/bin/mdsd", "pstorage"),
    ("usr/bin/csd", "pstorage"),
    ("usr/bin/pstorage-mount", "pstorage"),
    ("usr/bin/pstorage-eventlog", "pstorage"),
    ("usr/bin/pstorage-stat", "pstorage"),
    ("usr/bin/pstorage-iscsi", "pstorage"),
    ("usr/bin/pstorage-hwflush-check", "pstorage"),
    ("usr/sbin/mount.fuse.pstorage", "../bin/pstorage"),
    ("lib/systemd/system-generators/pstorage-generator", "/usr/bin/pstorage"),
];
/// The package with the links that are named after Pacemaker's tools. They are separate, so that pstorage itself can be
/// installed beside Pacemaker.
const CRM_PACKAGE: &str = "pstorage-crm";
const CRM_TOOLS: &[&str] = &[
    "attrd_updater",
    "cibadmin",
    "crm_attribute",
    "crm_master",
    "crm_mon",
    "crm_node",
    "crm_resource",
    "crm_simulate",
    "crm_standby",
    "crm_verify",
    "crmadmin",
];
/// Generated completion files, and where each shell looks for them.
const COMPLETIONS: &[(&str, &str)] = &[
    ("pstorage.bash", "usr/share/bash-completion/completions/pstorage"),
    ("_pstorage", "usr/share/zsh/vendor-completions/_pstorage"),
    ("pstorage.fish", "usr/share/fish/vendor_completions.d/pstorage.fish"),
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

/// Builds the packages from `program`, or from a fresh release build, and returns their paths, the main package last.
pub fn build(root: &Path, program: Option<PathBuf>) -> Result<[PathBuf; 2], String> {
    let program = match program {
        Some(path) => path,
        None => {
            run_tool(step::command(&cargo()).args(["build", "--release", "-p", "pstorage"]).current_dir(root))?;
            root.join("target/release/pstorage")
        }
    };
    let out = root.join(OUTPUT_DIR);
    let stage = out.join("stage");
    if stage.exists() {
        std::fs::remove_dir_all(&stage).map_err(|e| format!("{}: {e}", stage.display()))?;
    }
    stage_files(root, &stage, &program)?;
    stage_man_pages(root, &out, &stage, &program)?;
    let main = assemble(root, &out, &stage)?;
    Ok([build_crm_package(root, &out, &stage)?, main])
}

/// Uses the pages and the documentation that were staged for the main package.
fn build_crm_package(root: &Path, out: &Path, main_stage: &Path) -> Result<PathBuf, String> {
    let stage = out.join("stage-crm");
    if stage.exists() {
        std::fs::remove_dir_all(&stage).map_err(|e| format!("{}: {e}", stage.display()))?;
    }
    create_dir(&stage.join("usr/sbin"))?;
    for tool in CRM_TOOLS {
        let link = stage.join("usr/sbin").join(tool);
        symlink("../bin/pstorage", &link).map_err(|e| format!("{}: {e}", link.display()))?;
        let page = stage.join(format!("usr/share/man/man1/{tool}.1"));
        write(&page, read(&out.join(format!("pages/crm/{tool}.1")))?, 0o644)?;
        compress(&page)?;
    }
    for name in ["copyright", "changelog.gz"] {
        let text = read(&main_stage.join("usr/share/doc/pstorage").join(name))?;
        write(&stage.join("usr/share/doc").join(CRM_PACKAGE).join(name), text, 0o644)?;
    }
    let control = String::from_utf8_lossy(&read(&root.join("package/debian/control-crm"))?).into_owned();
    pack(CRM_PACKAGE, &control, "all", out, &stage)
}

fn run_tool(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().display().to_string();
    let out = command.output().map_err(|e| format!("failed to run {name}: {e}"))?;
    if !out.status.success() {
        return Err(format!("{name} failed: {}: {}", out.status, String::from_utf8_lossy(&out.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}
fn create_dir(dir: &Path) -> Result<(), String> {
    std::fs::create_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))
}
fn write(path: &Path, contents: impl AsRef<[u8]>, mode: u32) -> Result<(), String> {
    let fail = |e: std::io::Error| format!("{}: {e}", path.display());
    create_dir(path.parent().unwrap_or(path))?;
    std::fs::write(path, contents).map_err(fail)?;
    std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).map_err(fail)
}
fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|e| format!("{}: {e}", path.display()))
}
/// Compresses a file reproducibly, without its name or timestamp.
fn compress(path: &Path) -> Result<(), String> {
    run_tool(Command::new("gzip").args(["-9nf"]).arg(path)).map(drop)
}

fn stage_files(root: &Path, stage: &Path, program: &Path) -> Result<(), String> {
    for (from, to, mode) in FILES {
        let to = match to.strip_suffix('/') {
            Some(dir) => stage.join(dir).join(Path::new(from).file_name().unwrap_or_default()),
            None => stage.join(to),
        };
        write(&to, read(&root.join(from))?, *mode)?;
    }
    let exe = stage.join("usr/bin/pstorage");
    write(&exe, read(program)?, 0o755)?;
    run_tool(
        Command::new("strip")
            .args(["--strip-unneeded", "--remove-section=.comment", "--remove-section=.note"])
            .arg(&exe),
    )?;
    for (link, to) in LINKS {
        let link = stage.join(link);
        create_dir(link.parent().unwrap_or(&link))?;
        symlink(to, &link).map_err(|e| format!("{}: {e}", link.display()))?;
    }
    EMPTY_DIRS.iter().try_for_each(|f| create_dir(&stage.join(f)))
}

/// Stages the shell completions and the man pages, both generated and static.
fn stage_man_pages(root: &Path, out: &Path, stage: &Path, program: &Path) -> Result<(), String> {
    let generated = out.join("pages");
    if generated.exists() {
        std::fs::remove_dir_all(&generated).map_err(|e| format!("{}: {e}", generated.display()))?;
    }
    run_tool(Command::new(program).arg("pages").arg(&generated))?;
    for (from, to) in COMPLETIONS {
        write(&stage.join(to), read(&generated.join("completions").join(from))?, 0o644)?;
    }
    for dir in [generated.join("man1"), generated.join("man8"), root.join("package/man")] {
        for entry in std::fs::read_dir(&dir).map_err(|e| format!("{}: {e}", dir.display()))?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let section = name.rsplit('.').next().unwrap_or_default();
            let page = stage.join(format!("usr/share/man/man{section}")).join(&name);
            write(&page, read(&entry.path())?, 0o644)?;
            compress(&page)?;
        }
    }
    Ok(())
}

/// Returns the maintainer, from the same environment variables that Debian's tools use.
fn maintainer() -> String {
    let var = |name: &str, default: &str| std::env::var(name).unwrap_or_else(|_| default.into());
    format!("{} <{}>", var("DEBFULLNAME", "pstorage"), var("DEBEMAIL", "pstorage@example.org"))
}

/// Writes the documentation and control files, then builds the package.
fn assemble(root: &Path, out: &Path, stage: &Path) -> Result<PathBuf, String> {
    let version = env!("CARGO_PKG_VERSION");
    let architecture = run_tool(Command::new("dpkg").arg("--print-architecture"))?.trim().to_owned();
    let date = run_tool(Command::new("git").args(["log", "-1", "--format=%aD"]).current_dir(root))?;
    let doc = stage.join("usr/share/doc/pstorage");
    let log = format!(
        "pstorage ({version}) unstable; urgency=medium\n\n  * See CHANGELOG.md.gz for user-visible changes.\n\n -- {}  {}\n",
        maintainer(),
        date.trim()
    );
    for (name, text) in [
        ("changelog", log.into_bytes()),
        ("CHANGELOG.md", read(&root.join("CHANGELOG.md"))?),
        ("libraries", license_notices(root)?.into_bytes()),
    ] {
        write(&doc.join(name), text, 0o644)?;
        compress(&doc.join(name))?;
    }
    // dpkg-shlibdeps requires a source package, but reads only the names in its control file.
    let source = out.join("source");
    write(&source.join("debian/control"), "Source: pstorage\n\nPackage: pstorage\nArchitecture: any\n", 0o644)?;
    let exe = stage.join("usr/bin/pstorage");
    let depends = run_tool(Command::new("dpkg-shlibdeps").args(["-O", "-e"]).arg(exe).current_dir(&source))?;
    let depends =
        depends.trim().strip_prefix("shlibs:Depends=").ok_or("dpkg-shlibdeps reported no dependencies")?.to_owned();
    let control = String::from_utf8_lossy(&read(&root.join("package/debian/control"))?).replace("@DEPENDS@", &depends);
    pack("pstorage", &control, &architecture, out, stage)
}

/// Completes the control files, and packs the staged files.
fn pack(name: &str, control: &str, architecture: &str, out: &Path, stage: &Path) -> Result<PathBuf, String> {
    let version = env!("CARGO_PKG_VERSION");
    let size = run_tool(Command::new("du").args(["-sk", "--exclude=DEBIAN"]).arg(stage))?;
    let control = control
        .replace("@VERSION@", version)
        .replace("@ARCHITECTURE@", architecture)
        .replace("@MAINTAINER@", &maintainer())
        .replace("@SIZE@", size.split_whitespace().next().unwrap_or("0"));
    write(&stage.join("DEBIAN/control"), control, 0o644)?;
    let files =
        run_tool(Command::new("find").args([".", "-type", "f", "-not", "-path", "./DEBIAN/*"]).current_dir(stage))?;
    let mut files: Vec<&str> = files.lines().map(|f| f.trim_start_matches("./")).collect();
    files.sort();
    // dpkg preserves local changes to conffiles across upgrades.
    let conffiles: String = files.iter().filter(|f| f.starts_with("etc/")).map(|f| format!("/{f}\n")).collect();
    if !conffiles.is_empty() {
        write(&stage.join("DEBIAN/conffiles"), conffiles, 0o644)?;
    }
    let sums = run_tool(Command::new("md5sum").args(&files).current_dir(stage))?;
    write(&stage.join("DEBIAN/md5sums"), sums, 0o644)?;
    let package = out.join(format!("{name}_{version}_{architecture}.deb"));
    run_tool(Command::new("dpkg-deb").args(["--root-owner-group", "--build"]).arg(stage).arg(&package))?;
    Ok(package)
}

/// Returns the names, licences and notices of the crates linked into the binary. Identical texts appear once.
fn license_notices(root: &Path) -> Result<String, String> {
    let tree = ["tree", "-p", "pstorage", "-e", "normal", "--prefix", "none", "--format", "{p}", "--locked"];
    let tree = run_tool(step::command(&cargo()).args(tree).current_dir(root))?;
    let linked: BTreeSet<(&str, &str)> =
        tree.lines().filter_map(|l| l.split_once(" v")).map(|(n, v)| (n, v.split(' ').next().unwrap_or(v))).collect();
    let metadata =
        run_tool(step::command(&cargo()).args(["metadata", "--format-version=1", "--locked"]).current_dir(root))?;
    let metadata: Value = serde_json::from_str(&metadata).map_err(|e| format!("cargo metadata: {e}"))?;
    let mut names = String::new();
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for p in metadata["packages"].as_array().into_iter().flatten().filter(|p| !p["source"].is_null()) {
        let field = |name: &str| p[name].as_str().unwrap_or_default();
        if !linked.contains(&(field("name"), field("version"))) {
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
    let texts = texts.iter().map(|(text, crates)| format!("\n{}\n{}\n\n{text}\n", "=".repeat(80), crates.join(", ")));
    Ok(names + &texts.collect::<String>())
}
