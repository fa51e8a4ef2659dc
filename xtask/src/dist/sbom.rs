//! The software bill of materials of one architecture, in CycloneDX 1.6. It has no date or serial number, so the same inputs give
//! the same file.

use super::VERSION;
use super::contents::Contents;
use super::crates::Crate;
use super::files::{read_text, sha256, write};
use crate::apt::Package;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// `packages` are those that have files in the image.
pub fn build(contents: &Contents, packages: &[Package], out: &Path) -> Result<PathBuf, String> {
    let mut libraries = Vec::from_iter(contents.crates.iter().map(describe_crate));
    libraries.extend(contents.rust_version.as_deref().map(describe_standard_library));
    let distribution = distribution(&read_text(Path::new("/etc/os-release"))?);
    let packages = packages.iter().map(|package| Ok(describe_package(package, &sha256(&package.file)?, &distribution)));
    let packages = packages.collect::<Result<Vec<Value>, String>>()?;
    let references = |list: &[Value]| Vec::from_iter(list.iter().map(|component| component["bom-ref"].clone()));
    let dependencies = json!([
        { "ref": "release", "dependsOn": ["binary", "image"] },
        { "ref": "binary", "dependsOn": references(&libraries) },
        { "ref": "image", "dependsOn": ([vec![json!("binary")], references(&packages)].concat()) },
    ]);
    let binary = json!({
        "bom-ref": "binary", "type": "application", "name": "pstorage", "version": VERSION,
        "hashes": hashes(&sha256(&contents.program())?), "licenses": licenses(env!("CARGO_PKG_LICENSE")),
    });
    let image = json!({ "bom-ref": "image", "type": "container", "name": "pstorage", "version": VERSION });
    let release = format!("pstorage-linux-{}", contents.arch.machine());
    let document = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": { "component": { "bom-ref": "release", "type": "application", "name": release, "version": VERSION } },
        "components": ([vec![binary, image], libraries, packages].concat()),
        "dependencies": dependencies,
    });
    let path = out.join(format!("{}.cdx.json", contents.release_name()));
    write(&path, format!("{document:#}\n"), 0o644).map(|()| path)
}

fn describe_crate(library: &Crate) -> Value {
    let purl = format!("pkg:cargo/{}@{}", library.name, encode(&library.version));
    json!({
        "bom-ref": purl, "purl": purl, "type": "library", "name": library.name, "version": library.version,
        "hashes": hashes(&library.checksum), "licenses": licenses(&library.license),
    })
}

fn describe_standard_library(version: &str) -> Value {
    json!({
        "bom-ref": "rust-std", "type": "library", "name": "rust-std", "version": version,
        "licenses": licenses("MIT OR Apache-2.0"),
    })
}

/// Debian states licences as free text, which the image has in `/usr/share/doc`.
fn describe_package(package: &Package, hash: &str, (vendor, release): &(String, String)) -> Value {
    let Package { name, version, architecture, .. } = package;
    let purl = format!("pkg:deb/{vendor}/{}@{}?arch={architecture}&distro={release}", encode(name), encode(version));
    json!({ "bom-ref": purl, "purl": purl, "type": "library", "name": name, "version": version, "hashes": hashes(hash) })
}

/// Returns the vendor and the release, such as `debian` and `debian-12`, by which scanners select their advisories.
fn distribution(os_release: &str) -> (String, String) {
    let field = |name| os_release.lines().find_map(|line| line.strip_prefix(name)).map(|value| value.trim_matches('"'));
    let vendor = field("ID=").unwrap_or("debian");
    (vendor.into(), format!("{vendor}-{}", field("VERSION_ID=").unwrap_or("unstable")))
}

fn hashes(sha256: &str) -> Value {
    json!([{ "alg": "SHA-256", "content": sha256 }])
}

fn licenses(expression: &str) -> Value {
    json!([{ "expression": expression }])
}

/// Escapes the one character of names and versions that a package URL does not allow.
fn encode(text: &str) -> String {
    text.replace('+', "%2B")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_url_names_the_distribution() {
        let [name, version, architecture] = ["libstdc++6", "1:12.2-14+b1", "arm64"].map(String::from);
        let package = Package { name, version, architecture, file: PathBuf::new() };
        let described = describe_package(&package, "00", &distribution("VERSION_ID=\"12\"\nID=debian\n"));
        assert_eq!(described["purl"], "pkg:deb/debian/libstdc%2B%2B6@1:12.2-14%2Bb1?arch=arm64&distro=debian-12");
    }
}
