//! The RPM, for distributions with systemd. rpmbuild finds the library dependencies.

use super::VERSION;
use super::contents::{Contents, Layout};
use super::files::{find, run_tool, write};
use std::path::{Path, PathBuf};
use std::process::Command;

const LAYOUT: Layout = Layout {
    prefix: "usr",
    installed_prefix: "/usr",
    systemd: "usr/lib/systemd",
    zsh: "site-functions",
    qemu_group: "qemu",
};

pub fn build(contents: &Contents, out: &Path) -> Result<PathBuf, String> {
    let (stage, top) = (contents.work.join("rpm"), contents.work.join("rpmbuild"));
    contents.stage(&LAYOUT, &stage)?;
    // Directories that other packages share must not belong to this one.
    let directories = find(&stage, &["-type", "d", "-path", "*/pstorage*"])?;
    let directories = directories.iter().map(|dir| format!("%dir /{dir}\n"));
    let files: String =
        directories.chain(find(&stage, &["-not", "-type", "d"])?.iter().map(|f| file_line(f))).collect();
    let spec = contents
        .script("rpm/pstorage.spec")?
        // A tilde sorts a prerelease before its release.
        .replace("@VERSION@", &VERSION.replace('-', "~"))
        .replace("@LICENSE@", env!("CARGO_PKG_LICENSE"))
        .replace("@FILES@", &files);
    write(&top.join("pstorage.spec"), spec, 0o644)?;
    let name = format!("pstorage-{VERSION}-1.{}.rpm", contents.arch.machine());
    let mut rpmbuild = Command::new("rpmbuild");
    for definition in [
        format!("_topdir {}", top.display()),
        format!("_dbpath {}/database", top.display()),
        format!("_rpmdir {}", out.display()),
        format!("_rpmfilename {name}"),
        format!("stage {}", stage.display()),
        format!("_binary_payload {}", if contents.is_quick { "w1.gzdio" } else { "w6.xzdio" }),
    ] {
        rpmbuild.arg("--define").arg(definition);
    }
    rpmbuild.arg("--target").arg(format!("{}-linux", contents.arch.machine()));
    run_tool(rpmbuild.args(["--quiet", "-bb"]).arg(top.join("pstorage.spec")))?;
    Ok(out.join(name))
}

/// Returns the line for a file in the section `%files`.
fn file_line(path: &str) -> String {
    let kind = match path {
        _ if path.starts_with("etc/") => "%config(noreplace) ",
        "usr/share/doc/pstorage/copyright" | "usr/share/doc/pstorage/libraries.gz" => "%license ",
        _ => "",
    };
    format!("{kind}/{path}\n")
}
