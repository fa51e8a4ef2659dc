//! The container image as an OCI archive. Its one layer has the `pstorage` binary, and this Debian
//! host's programs that the CSI node plug-in and the storage pods run, with their libraries and licences.

use super::VERSION;
use super::contents::Contents;
use super::files::{create_dir, read, run_tool, write};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

const PROGRAMS: [&str; 20] = [
    "/bin/cat",
    "/bin/df",
    "/bin/gzip",
    "/bin/ls",
    "/bin/mount",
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
    "/usr/bin/head",
];
const FILES: [&str; 2] = ["/etc/mke2fs.conf", "/usr/share/doc/ca-certificates/copyright"];
/// The public CAs, which a restore from S3 needs. This host's own bundle may also have private ones.
const PUBLIC_CAS: &str = "/usr/share/ca-certificates/mozilla";
const EMPTY_DIRS: [&str; 4] = ["etc/pstorage", "run", "tmp", "var/log"];

/// Returns the path of the archive.
pub fn build(contents: &Contents, out: &Path) -> Result<PathBuf, String> {
    let [stage, layout, layer] = ["stage-image", "layout", "layer.tar"].map(|name| contents.work.join(name));
    stage_files(contents, &stage)?;
    archive(&stage, &layer)?;
    let diff_id = digest(&layer)?;
    run_tool(Command::new("gzip").arg(if contents.is_quick { "-n1" } else { "-n9" }).arg(&layer))?;
    let layer = add_blob(&layout, "layer.v1.tar+gzip", &read(&layer.with_extension("tar.gz"))?)?;
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": { "Entrypoint": ["/usr/bin/pstorage"], "Env": ["PATH=/usr/bin:/sbin:/bin"] },
        "rootfs": { "type": "layers", "diff_ids": [diff_id] },
    });
    let config = add_blob(&layout, "config.v1+json", config.to_string().as_bytes())?;
    let manifest =
        json!({ "schemaVersion": 2, "mediaType": media_type("manifest.v1+json"), "config": config, "layers": [layer] });
    let mut manifest = add_blob(&layout, "manifest.v1+json", manifest.to_string().as_bytes())?;
    manifest["annotations"] = json!({
        "org.opencontainers.image.ref.name": VERSION,
        "io.containerd.image.name": format!("localhost/pstorage:{VERSION}"),
    });
    write(&layout.join("index.json"), json!({ "schemaVersion": 2, "manifests": [manifest] }).to_string(), 0o644)?;
    write(&layout.join("oci-layout"), json!({ "imageLayoutVersion": "1.0.0" }).to_string(), 0o644)?;
    let image = out.join(format!("pstorage-{VERSION}.tar"));
    archive(&layout, &image).map(|()| image)
}

fn stage_files(contents: &Contents, stage: &Path) -> Result<(), String> {
    let (binary, docs) = (stage.join("usr/bin/pstorage"), stage.join("usr/share/doc/pstorage"));
    write(&binary, read(&contents.program())?, 0o755)?;
    write(&docs.join("copyright"), read(&contents.root.join("package/debian/copyright"))?, 0o644)?;
    write(&docs.join("third-party-licenses"), &contents.licenses, 0o644)?;
    let libraries = run_tool(Command::new("ldd").arg(&binary).args(PROGRAMS))?;
    let mut executables = BTreeSet::from(PROGRAMS);
    executables.extend(libraries.lines().filter_map(library_path));
    let mut files = BTreeSet::from(FILES.map(String::from));
    for path in &executables {
        write(&stage.join(&path[1..]), read(Path::new(path))?, 0o755)?;
        files.insert(format!("/usr/share/doc/{}/copyright", package_of(path)?));
    }
    files.iter().try_for_each(|path| write(&stage.join(&path[1..]), read(Path::new(path))?, 0o644))?;
    write(&stage.join("etc/ssl/certs/ca-certificates.crt"), public_cas()?, 0o644)?;
    EMPTY_DIRS.iter().try_for_each(|dir| create_dir(&stage.join(dir)))
}

fn public_cas() -> Result<Vec<u8>, String> {
    let list =
        || std::fs::read_dir(PUBLIC_CAS)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<BTreeSet<_>>>();
    let files = list().map_err(|e| format!("{PUBLIC_CAS}: {e}"))?;
    Ok(files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?.join(&b'\n'))
}

/// Parses a line of ldd's output. The lines that name the programs are not indented.
fn library_path(line: &str) -> Option<&str> {
    line.strip_prefix('\t')?.split(' ').find(|word| word.starts_with('/'))
}

/// dpkg knows a file either below `/usr` or under its old path.
fn package_of(path: &str) -> Result<String, String> {
    let real = std::fs::canonicalize(path).map_err(|e| format!("{path}: {e}"))?.display().to_string();
    let search = |path: &str| run_tool(Command::new("dpkg").args(["--search", path]));
    let found = search(&real).or_else(|_| search(real.trim_start_matches("/usr")))?;
    Ok(found.lines().next_back().unwrap_or_default().split(':').next().unwrap_or_default().into())
}

/// The same files give the same archive.
fn archive(dir: &Path, to: &Path) -> Result<(), String> {
    let fixed = ["--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "--mode=u+rw,go=rX"];
    run_tool(Command::new("tar").args(fixed).arg("-cf").arg(to).arg("-C").arg(dir).arg(".")).map(drop)
}

fn digest(file: &Path) -> Result<String, String> {
    let line = run_tool(Command::new("sha256sum").arg(file))?;
    Ok(format!("sha256:{}", line.split(' ').next().unwrap_or_default()))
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
