//! The Debian packages. dpkg-shlibdeps finds the library dependencies, and dpkg-deb packs the result.

use super::VERSION;
use super::contents::{Contents, Layout};
use super::files::{compress, find, link, list, read, read_text, recreate_dir, run_tool, write};
use crate::apt::Apt;
use std::path::{Path, PathBuf};
use std::process::Command;

const LAYOUT: Layout = Layout {
    prefix: "usr",
    installed_prefix: "/usr",
    systemd: "lib/systemd",
    zsh: "vendor-completions",
    qemu_group: "libvirt-qemu",
};
const PROXMOX_PACKAGE: &str = "pstorage-proxmox";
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
/// The packages of the shared libraries that the binary uses.
const LIBRARIES: [&str; 2] = ["libc6", "libgcc-s1"];

/// Builds the packages in `out` and returns their paths, the main packages last.
pub fn build(all: &[Contents], out: &Path) -> Result<Vec<PathBuf>, String> {
    let main = all.iter().map(|contents| build_main_package(contents, out)).collect::<Result<Vec<_>, _>>()?;
    let (first, stage) = (&all[0], main_stage(&all[0]));
    Ok([vec![build_crm_package(first, out, &stage)?, build_proxmox_package(first, out, &stage)?], main].concat())
}

fn main_stage(contents: &Contents) -> PathBuf {
    contents.work.join("deb")
}

fn build_main_package(contents: &Contents, out: &Path) -> Result<PathBuf, String> {
    let (root, stage) = (&contents.root, main_stage(contents));
    contents.stage(&LAYOUT, &stage)?;
    for name in list(&root.join("package/init.d"))? {
        write(&stage.join("etc/init.d").join(&name), read(&root.join("package/init.d").join(&name))?, 0o755)?;
    }
    for name in ["postinst", "prerm", "postrm"] {
        write(&stage.join("DEBIAN").join(name), contents.script(&format!("debian/{name}"))?, 0o755)?;
    }
    assemble(contents, out, &stage)
}

/// Uses the pages and the documentation that were staged for the main package.
fn build_crm_package(contents: &Contents, out: &Path, main_stage: &Path) -> Result<PathBuf, String> {
    let stage = contents.work.join("deb-crm");
    recreate_dir(&stage)?;
    for tool in CRM_TOOLS {
        link(&stage.join("usr/sbin").join(tool), "../bin/pstorage")?;
        let page = stage.join(format!("usr/share/man/man1/{tool}.1"));
        write(&page, read(&contents.pages().join(format!("crm/{tool}.1")))?, 0o644)?;
        compress(&page)?;
    }
    copy_documentation(main_stage, &stage, CRM_PACKAGE)?;
    let control = read_text(&contents.root.join("package/debian/control-crm"))?;
    pack(contents, CRM_PACKAGE, &control, "all", out, &stage)
}

fn build_proxmox_package(contents: &Contents, out: &Path, main_stage: &Path) -> Result<PathBuf, String> {
    let (source, stage) = (contents.root.join("package/proxmox"), contents.work.join("deb-proxmox"));
    recreate_dir(&stage)?;
    for (name, dir, mode) in [
        ("PVE/Storage/Custom/PstoragePlugin.pm", "usr/share/perl5", 0o644),
        ("pstorage-proxmox.service", "lib/systemd/system", 0o644),
        ("triggers", "DEBIAN", 0o644),
        ("postinst", "DEBIAN", 0o755),
        ("prerm", "DEBIAN", 0o755),
        ("postrm", "DEBIAN", 0o755),
    ] {
        write(&stage.join(dir).join(name), read(&source.join(name))?, mode)?;
    }
    copy_documentation(main_stage, &stage, PROXMOX_PACKAGE)?;
    pack(contents, PROXMOX_PACKAGE, &read_text(&source.join("control"))?, "all", out, &stage)
}

fn copy_documentation(main_stage: &Path, stage: &Path, package: &str) -> Result<(), String> {
    ["copyright", "changelog.gz"].into_iter().try_for_each(|name| {
        let text = read(&main_stage.join("usr/share/doc/pstorage").join(name))?;
        write(&stage.join("usr/share/doc").join(package).join(name), text, 0o644)
    })
}

/// Returns the maintainer, from the same environment variables that Debian's tools use.
fn maintainer() -> String {
    let var = |name: &str, default: &str| std::env::var(name).unwrap_or_else(|_| default.into());
    format!("{} <{}>", var("DEBFULLNAME", "pstorage"), var("DEBEMAIL", "pstorage@example.org"))
}

/// Writes the documentation and control files, then builds the package.
fn assemble(contents: &Contents, out: &Path, stage: &Path) -> Result<PathBuf, String> {
    let root = &contents.root;
    let date = run_tool(Command::new("git").args(["log", "-1", "--format=%aD"]).current_dir(root))?;
    let doc = stage.join("usr/share/doc/pstorage");
    let log = format!(
        "pstorage ({VERSION}) unstable; urgency=medium\n\n  * See CHANGELOG.md.gz for user-visible changes.\n\n -- {}  {}\n",
        maintainer(),
        date.trim()
    );
    write(&doc.join("changelog"), log, 0o644)?;
    compress(&doc.join("changelog"))?;
    let depends = library_dependencies(contents, &stage.join("usr/bin/pstorage"))?;
    let control = read_text(&root.join("package/debian/control"))?.replace("@DEPENDS@", &depends);
    pack(contents, "pstorage", &control, contents.arch.debian(), out, stage)
}

fn library_dependencies(contents: &Contents, program: &Path) -> Result<String, String> {
    // dpkg-shlibdeps requires a source package, but reads only the names in its control file.
    let source = contents.work.join("deb-source");
    write(&source.join("debian/control"), "Source: pstorage\n\nPackage: pstorage\nArchitecture: any\n", 0o644)?;
    if !contents.arch.is_host() {
        // It finds the lists of symbols there. The cross compiler's libraries have none, and other package names.
        for package in Apt::open(&contents.root, contents.arch)?.download(&LIBRARIES)? {
            let dir = source.join("debian").join(&package.name);
            run_tool(Command::new("dpkg-deb").arg("--raw-extract").arg(&package.file).arg(dir))?;
        }
    }
    let mut shlibdeps = Command::new("dpkg-shlibdeps");
    shlibdeps.args(["-O", "-e"]).arg(program).env("DEB_HOST_ARCH", contents.arch.debian()).current_dir(&source);
    let depends = run_tool(&mut shlibdeps)?;
    Ok(depends.trim().strip_prefix("shlibs:Depends=").ok_or("dpkg-shlibdeps reported no dependencies")?.into())
}

/// Completes the control files, and packs the staged files.
fn pack(
    contents: &Contents,
    name: &str,
    control: &str,
    architecture: &str,
    out: &Path,
    stage: &Path,
) -> Result<PathBuf, String> {
    let size = run_tool(Command::new("du").args(["-sk", "--exclude=DEBIAN"]).arg(stage))?;
    let control = control
        .replace("@VERSION@", VERSION)
        .replace("@ARCHITECTURE@", architecture)
        .replace("@MAINTAINER@", &maintainer())
        .replace("@SIZE@", size.split_whitespace().next().unwrap_or("0"));
    write(&stage.join("DEBIAN/control"), control, 0o644)?;
    let files = find(stage, &["-type", "f", "-not", "-path", "./DEBIAN/*"])?;
    // dpkg preserves local changes to conffiles across upgrades.
    let conffiles: String = files.iter().filter(|f| f.starts_with("etc/")).map(|f| format!("/{f}\n")).collect();
    if !conffiles.is_empty() {
        write(&stage.join("DEBIAN/conffiles"), conffiles, 0o644)?;
    }
    let sums = run_tool(Command::new("md5sum").args(&files).current_dir(stage))?;
    write(&stage.join("DEBIAN/md5sums"), sums, 0o644)?;
    let level = if contents.is_quick { &["-Zgzip", "-z1"][..] } else { &[] };
    let package = out.join(format!("{name}_{VERSION}_{architecture}.deb"));
    run_tool(Command::new("dpkg-deb").args(level).args(["--root-owner-group", "--build"]).arg(stage).arg(&package))?;
    Ok(package)
}
