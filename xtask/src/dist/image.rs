//! The container image as an OCI archive. For each architecture, its one layer has the `pstorage` binary, and Debian's programs
//! that the CSI node plug-in and the storage pods run, with their libraries and licences.

use super::contents::Contents;
use super::files::{create_dir, list, read, run_tool, sha256, write};
use super::{LOCAL_IMAGE, VERSION};
use crate::apt::{Apt, Package, Tree};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// These and their dependencies have all files below.
const PACKAGES: [&str; 11] = [
    "ca-certificates",
    "coreutils",
    "dash",
    "e2fsprogs",
    "gzip",
    "kmod",
    "libgcc-s1",
    "mount",
    "tar",
    "util-linux",
    "xfsprogs",
];
const PROGRAMS: [&str; 23] = [
    "/bin/cat",
    "/bin/df",
    "/bin/gzip",
    "/bin/ls",
    "/bin/mkdir",
    "/bin/mount",
    "/bin/rm",
    "/bin/sh",
    "/bin/tar",
    "/bin/umount",
    "/bin/uname",
    "/sbin/blkid",
    "/sbin/e2fsck",
    "/sbin/fstrim",
    "/sbin/mkfs.ext4",
    "/sbin/mkfs.xfs",
    "/sbin/modprobe",
    "/sbin/resize2fs",
    "/sbin/wipefs",
    "/sbin/xfs_growfs",
    "/sbin/xfs_repair",
    "/usr/bin/env",
    "/usr/bin/head",
];
const ENTRYPOINT: &str = "/usr/bin/pstorage";
const PATH: &str = "PATH=/usr/bin:/sbin:/bin";
const MKFS_CONFIGURATION: &str = "/etc/mke2fs.conf";
/// The public CAs, which a restore from S3 needs.
const PUBLIC_CAS: &str = "/usr/share/ca-certificates/mozilla/";
const EMPTY_DIRS: [&str; 5] = ["etc/pstorage", "run", "tmp", "var/log", "var/tmp"];

pub struct Image {
    pub archive: PathBuf,
    /// For each architecture, the packages that have files in the image.
    pub packages: Vec<Vec<Package>>,
}

/// With several architectures, the image is an index from which a node selects its own.
pub fn build(all: &[Contents], out: &Path) -> Result<Image, String> {
    let (layout, mut manifests, mut packages) = (all[0].work.join("layout"), Vec::new(), Vec::new());
    for contents in all {
        let stage = contents.work.join("stage-image");
        packages.push(stage_files(contents, &stage)?);
        manifests.push(add_manifest(contents, &stage, &layout)?);
    }
    let index =
        |list: &[Value]| json!({ "schemaVersion": 2, "mediaType": media_type("index.v1+json"), "manifests": list });
    let mut image = match &manifests[..] {
        [only] => only.clone(),
        several => add_blob(&layout, "index.v1+json", index(several).to_string().as_bytes())?,
    };
    image["annotations"] = json!({
        "org.opencontainers.image.ref.name": VERSION,
        "io.containerd.image.name": format!("{LOCAL_IMAGE}:{VERSION}"),
    });
    write(&layout.join("index.json"), index(&[image]).to_string(), 0o644)?;
    write(&layout.join("oci-layout"), json!({ "imageLayoutVersion": "1.0.0" }).to_string(), 0o644)?;
    let path = out.join(format!("pstorage-{VERSION}.tar"));
    archive(&layout, &path).map(|()| Image { archive: path, packages })
}

/// Adds the image of one architecture, and returns the descriptor of its manifest.
fn add_manifest(contents: &Contents, stage: &Path, layout: &Path) -> Result<Value, String> {
    let layer = contents.work.join("layer.tar");
    archive(stage, &layer)?;
    let diff_id = digest(&layer)?;
    run_tool(Command::new("gzip").arg(if contents.is_quick { "-n1" } else { "-n9" }).arg(&layer))?;
    let layer = add_blob(layout, "layer.v1.tar+gzip", &read(&layer.with_extension("tar.gz"))?)?;
    let config = json!({
        "architecture": contents.arch.debian(),
        "os": "linux",
        "config": { "Entrypoint": [ENTRYPOINT], "Env": [PATH] },
        "rootfs": { "type": "layers", "diff_ids": [diff_id] },
    });
    let config = add_blob(layout, "config.v1+json", config.to_string().as_bytes())?;
    let manifest =
        json!({ "schemaVersion": 2, "mediaType": media_type("manifest.v1+json"), "config": config, "layers": [layer] });
    let mut manifest = add_blob(layout, "manifest.v1+json", manifest.to_string().as_bytes())?;
    manifest["platform"] = json!({ "architecture": contents.arch.debian(), "os": "linux" });
    Ok(manifest)
}

/// Returns the packages that it has taken files from.
pub fn stage_files(contents: &Contents, stage: &Path) -> Result<Vec<Package>, String> {
    let tree = Apt::open(&contents.root, contents.arch)?.unpack("image", &PACKAGES)?;
    let (binary, docs) = (stage.join("usr/bin/pstorage"), stage.join("usr/share/doc/pstorage"));
    write(&binary, read(&contents.program())?, 0o755)?;
    write(&docs.join("copyright"), read(&contents.root.join("package/debian/copyright"))?, 0o644)?;
    write(&docs.join("third-party-licenses"), &contents.licenses, 0o644)?;
    let mut packages = BTreeSet::new();
    let mut source_of = |path: &str| {
        let (file, package) = tree.find(path).ok_or(format!("no package of the image has {path}"))?;
        packages.insert(package.clone());
        Ok::<_, String>(file)
    };
    let mut pending = [PROGRAMS.map(String::from).into(), shared_objects(contents, &binary)?].concat();
    while let Some(path) = pending.pop() {
        let staged = stage.join(&path[1..]);
        if !staged.exists() {
            write(&staged, read(&source_of(&path)?)?, 0o755)?;
            pending.extend(shared_objects(contents, &staged)?);
        }
    }
    write(&stage.join(&MKFS_CONFIGURATION[1..]), read(&source_of(MKFS_CONFIGURATION)?)?, 0o644)?;
    write(&stage.join("etc/ssl/certs/ca-certificates.crt"), concatenate(&source_of(PUBLIC_CAS)?)?, 0o644)?;
    packages.iter().try_for_each(|package| stage_copyright(&tree, package, stage))?;
    EMPTY_DIRS.iter().try_for_each(|dir| create_dir(&stage.join(dir)))?;
    Ok(packages.into_iter().collect())
}

fn stage_copyright(tree: &Tree, package: &Package, stage: &Path) -> Result<(), String> {
    let path = format!("usr/share/doc/{}/copyright", package.name);
    write(&stage.join(&path), read(&tree.root.join(&path))?, 0o644)
}

fn concatenate(dir: &Path) -> Result<Vec<u8>, String> {
    let names = BTreeSet::from_iter(list(dir)?);
    Ok(names.iter().map(|name| read(&dir.join(name))).collect::<Result<Vec<_>, _>>()?.join(&b'\n'))
}

/// Returns the paths of the loader and the libraries that a file names. Unlike ldd, readelf works for any architecture.
fn shared_objects(contents: &Contents, file: &Path) -> Result<Vec<String>, String> {
    let headers = run_tool(Command::new("readelf").args(["--segments", "--dynamic"]).arg(file).env("LC_ALL", "C"))?;
    let path = |line: &str| {
        let after = |label| line.split_once(label)?.1.strip_suffix(']');
        let library = after("Shared library: [").map(|name| format!("/lib/{}/{name}", contents.arch.triplet()));
        library.or(after("program interpreter: ").map(String::from))
    };
    Ok(headers.lines().filter_map(path).collect())
}

/// The same files give the same archive.
fn archive(dir: &Path, to: &Path) -> Result<(), String> {
    let fixed = ["--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "--mode=u+rw,go=rX"];
    run_tool(Command::new("tar").args(fixed).arg("-cf").arg(to).arg("-C").arg(dir).arg(".")).map(drop)
}

fn digest(file: &Path) -> Result<String, String> {
    Ok(format!("sha256:{}", sha256(file)?))
}

fn media_type(kind: &str) -> String {
    format!("application/vnd.oci.image.{kind}")
}

/// Returns the blob's descriptor.
fn add_blob(layout: &Path, kind: &str, content: &[u8]) -> Result<Value, String> {
    let new = layout.join("blobs/sha256/new");
    write(&new, content, 0o644)?;
    let digest = digest(&new)?;
    std::fs::rename(&new, layout.join("blobs").join(digest.replace(':', "/")))
        .map_err(|e| format!("{}: {e}", new.display()))?;
    Ok(json!({ "mediaType": media_type(kind), "digest": digest, "size": content.len() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(file: &str) -> String {
        std::fs::read_to_string(crate::root().join(file)).unwrap()
    }

    #[test]
    fn the_dockerfile_builds_the_same_image() {
        let dockerfile = text_of("Dockerfile");
        assert!(dockerfile.ends_with(&format!("ENV {PATH}\nENTRYPOINT [\"{ENTRYPOINT}\"]\n")), "{dockerfile}");
    }

    #[test]
    fn the_instructions_name_this_version_and_its_compiler() {
        let builder = format!("rust:{}-", env!("CARGO_PKG_RUST_VERSION"));
        for file in ["Dockerfile", ".github/workflows/ci.yml", ".github/workflows/release.yml"] {
            assert!(text_of(file).contains(&builder), "{file} must use the image {builder}*");
        }
        for file in ["Dockerfile", "README.md", "docs/guide/kubernetes-storage.md"] {
            let text = text_of(file);
            let tags = Vec::from_iter(text.split("/pstorage:").skip(1));
            assert!(
                !tags.is_empty() && tags.iter().all(|rest| rest.starts_with(VERSION)),
                "{file} must name {VERSION}"
            );
        }
    }
}
