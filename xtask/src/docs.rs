//! Checks the documentation: links resolve, every page is listed in an index and in the book's summary, and each
//! format page mentions the version that the code writes.

use std::path::{Component, Path, PathBuf};

/// The main index. A page may instead be listed in the `README.md` of its own directory, as design decisions are.
const INDEX: &str = "docs/README.md";
/// The table of contents of the book.
pub const SUMMARY: &str = "docs/SUMMARY.md";
/// A format page, the source file it describes, and the version constant in that file. A page may have several entries.
type Format = (&'static str, &'static str, &'static str);
const FORMATS: &[Format] = &[
    ("docs/internals/formats/frame.md", "crates/base/wire/src/frame.rs", "FRAME_VERSION"),
    ("docs/internals/formats/meta-state.md", "crates/metadata/meta-state/src/command.rs", "COMMAND_VERSION"),
    ("docs/internals/formats/meta-state.md", "crates/metadata/meta-state/src/snapshot.rs", "SNAPSHOT_VERSION"),
    ("docs/internals/formats/journal.md", "crates/chunks/journal/src/batch.rs", "BATCH_VERSION"),
    ("docs/internals/formats/journal.md", "crates/base/wire/src/write_header.rs", "WRITE_HEADER_VERSION"),
    ("docs/internals/formats/chunk-store.md", "crates/chunks/chunk-store/src/formats/superblock.rs", "FORMAT"),
    ("docs/internals/formats/raft-log.md", "crates/metadata/raft-log/src/block.rs", "FORMAT"),
    ("docs/internals/formats/write-header.md", "crates/base/wire/src/write_header.rs", "WRITE_HEADER_VERSION"),
    ("docs/internals/formats/hello.md", "crates/base/wire/src/hello.rs", "PROTOCOL_MAX"),
    ("docs/internals/formats/shared-memory.md", "crates/base/wire/src/hello.rs", "PROTOCOL_MAX"),
    ("docs/internals/formats/ha.md", "crates/ha/ha/src/documents.rs", "DOCUMENT_VERSION"),
    ("docs/internals/formats/dashboard.md", "crates/admin/web-access/src/tokens/list.rs", "VERSION"),
    ("docs/internals/formats/dashboard.md", "crates/admin/web-access/src/records.rs", "VERSION"),
    ("docs/internals/formats/dashboard.md", "crates/admin/dashboard/src/history.rs", "VERSION"),
    ("docs/internals/formats/backup-schedules.md", "crates/backup/backup-volumes/src/targets/record.rs", "VERSION"),
    ("docs/internals/formats/notifications.md", "crates/admin/manage/src/notifications/store.rs", "VERSION"),
    ("docs/internals/formats/shares.md", "crates/shares/shares/src/store.rs", "VERSION"),
    ("docs/internals/formats/key-file.md", "crates/base/trust/src/authority.rs", "VERSION"),
    ("docs/internals/formats/enrolment.md", "crates/base/trust/src/password.rs", "VERSION"),
    ("docs/internals/formats/sealed-frames.md", "crates/base/trust/src/sealed.rs", "SEALED_VERSION"),
    ("docs/internals/formats/lun-record.md", "crates/frontends/scsi/src/record.rs", "VERSION"),
    ("docs/internals/formats/volumes.md", "crates/iscsi/iscsi/src/config.rs", "VERSION"),
    ("docs/internals/formats/snapshot-store.md", "crates/csnap/csnap-store/src/page.rs", "FORMAT"),
    ("docs/internals/formats/encrypted-volumes.md", "crates/base/encryption/src/header.rs", "HEADER_VERSION"),
    ("docs/internals/formats/ledger.md", "crates/base/wire/src/admin/ledger.rs", "LEDGER_VERSION"),
    ("docs/internals/formats/stripe.md", "crates/chunks/stripe/src/manifest.rs", "MANIFEST_VERSION"),
    ("docs/internals/formats/snapshot-stream.md", "crates/volumes/snapshot-stream/src/lib.rs", "STREAM_VERSION"),
    ("docs/internals/formats/repository.md", "crates/hosts/daemon/src/repo.rs", "REPO_VERSION"),
    ("docs/internals/formats/repository.md", "crates/hosts/daemon/src/registry.rs", "REGISTRY_VERSION"),
];
const FORMATS_DIR: &str = "docs/internals/formats/";

/// Returns one message per problem.
pub fn run(root: &Path) -> Vec<String> {
    let mut files = Vec::new();
    if let Err(e) = crate::tidy::walk(root, Path::new(""), &mut files) {
        return vec![e];
    }
    let mut problems = Vec::new();
    let read = |p: &Path| std::fs::read_to_string(root.join(p)).unwrap_or_default();
    let pages: Vec<(PathBuf, String)> =
        files.iter().filter(|p| p.extension().is_some_and(|e| e == "md")).map(|p| (p.clone(), read(p))).collect();
    for (path, text) in &pages {
        for target in links(text) {
            let Some(to) = resolve(path, target) else {
                problems.push(format!("{}: link `{target}` points outside the workspace", path.display()));
                continue;
            };
            if !root.join(&to).exists() {
                problems.push(format!("{}: broken link `{target}`", path.display()));
            }
        }
    }
    for path in unlisted_pages(&pages) {
        problems.push(format!("{}: page is not listed in {INDEX} or in its directory's README.md", path.display()));
    }
    for path in pages_outside_summary(&pages) {
        problems.push(format!("{}: page is not listed in {SUMMARY}, so the book lacks it", path.display()));
    }
    for (path, text) in pages.iter().filter(|(p, _)| p.starts_with(FORMATS_DIR)) {
        let mut described = FORMATS.iter().filter(|(page, ..)| Path::new(page) == path).peekable();
        if described.peek().is_none() {
            problems.push(format!(
                "{}: no version constant is known for this page; add it to FORMATS in xtask/src/docs.rs",
                path.display()
            ));
        }
        for (_, file, constant) in described {
            match constant_value(&read(Path::new(file)), constant) {
                None => problems.push(format!("{}: {file} has no numeric constant {constant}", path.display())),
                Some(version) if !mentions_version(text, version) => problems.push(format!(
                    "{}: the code writes version {version} ({constant} in {file}), but the page does not mention it",
                    path.display()
                )),
                Some(_) => {}
            }
        }
    }
    problems
}

/// Returns the pages under `docs` that no index links to.
fn unlisted_pages(pages: &[(PathBuf, String)]) -> Vec<&Path> {
    let is_listed_in = |index: &Path, page: &Path| {
        let text = pages.iter().find(|(path, _)| path == index).map_or("", |(_, text)| text);
        index != page && links(text).any(|target| resolve(index, target).is_some_and(|to| to == page))
    };
    let index = Path::new(INDEX);
    let paths = manual_pages(pages).filter(|path| *path != index);
    paths.filter(|path| !is_listed_in(index, path) && !is_listed_in(&path.with_file_name("README.md"), path)).collect()
}

/// Returns the pages under `docs` that the summary does not link to.
fn pages_outside_summary(pages: &[(PathBuf, String)]) -> Vec<&Path> {
    let summary = Path::new(SUMMARY);
    let text = pages.iter().find(|(path, _)| path == summary).map_or("", |(_, text)| text);
    let listed = Vec::from_iter(links(text).filter_map(|target| resolve(summary, target)));
    manual_pages(pages).filter(|path| !listed.iter().any(|page| page == path)).collect()
}

fn manual_pages(pages: &[(PathBuf, String)]) -> impl Iterator<Item = &Path> {
    pages.iter().map(|(path, _)| path.as_path()).filter(|path| path.starts_with("docs") && *path != Path::new(SUMMARY))
}

/// Returns the targets of a page's relative links, without fragments.
pub fn links(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices("](").filter_map(|(at, _)| {
        let target = text[at + 2..].split(')').next()?.split('#').next()?.trim();
        (!target.is_empty() && !target.contains("://") && !target.starts_with("mailto:")).then_some(target)
    })
}

/// Resolves a link in the page `from` to a path relative to the workspace root. Returns `None` if it leaves the
/// workspace.
pub fn resolve(from: &Path, target: &str) -> Option<PathBuf> {
    let mut out = from.parent()?.to_path_buf();
    for part in Path::new(target).components() {
        match part {
            Component::Normal(p) => out.push(p),
            Component::ParentDir => {
                if !out.pop() {
                    return None;
                }
            }
            Component::CurDir => {}
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(out)
}

/// Returns the value in `const NAME: TYPE = NUMBER;`.
fn constant_value(code: &str, constant: &str) -> Option<u64> {
    let start = format!("const {constant}:");
    let rest = code.split(&start).nth(1)?;
    rest.split_once('=')?.1.split(';').next()?.trim().parse().ok()
}

/// Returns true if one line contains both the word "version" and the number.
fn mentions_version(text: &str, version: u64) -> bool {
    let number = version.to_string();
    let is_separator = |c: char| !c.is_alphanumeric();
    text.to_lowercase().lines().any(|l| l.contains("version") && l.split(is_separator).any(|w| w == number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_found_and_resolved() {
        let text = "[a](x.md) [b](../y/z.md#part) [c](https://x.y/z) [d](#here) ![e](e.png)";
        assert_eq!(links(text).collect::<Vec<_>>(), ["x.md", "../y/z.md", "e.png"]);
        let at = |t| resolve(Path::new("docs/internals/formats/a.md"), t);
        assert_eq!(at("x.md"), Some("docs/internals/formats/x.md".into()));
        assert_eq!(at("../../../ARCHITECTURE.md"), Some("ARCHITECTURE.md".into()));
        assert_eq!(at("../../../../x"), None);
        assert_eq!(at("/etc/passwd"), None);
    }

    #[test]
    fn a_page_may_be_listed_in_the_index_of_its_directory() {
        let pages = [
            ("README.md", ""),
            (INDEX, "[a](a.md) [decisions](decisions/README.md)"),
            ("docs/a.md", "[b](b.md)"),
            ("docs/b.md", ""),
            ("docs/decisions/README.md", "[1](1.md)"),
            ("docs/decisions/1.md", ""),
            ("docs/decisions/2.md", ""),
            ("docs/other/README.md", "[self](README.md)"),
        ]
        .map(|(path, text)| (PathBuf::from(path), text.to_string()));
        assert_eq!(unlisted_pages(&pages), ["docs/b.md", "docs/decisions/2.md", "docs/other/README.md"].map(Path::new));
    }

    #[test]
    fn every_page_must_be_in_the_summary() {
        let pages = [
            ("README.md", ""),
            (SUMMARY, "[Index](README.md)\n\n- [a](guide/a.md)"),
            (INDEX, "[a](guide/a.md) [b](guide/b.md)"),
            ("docs/guide/a.md", ""),
            ("docs/guide/b.md", ""),
        ]
        .map(|(path, text)| (PathBuf::from(path), text.to_string()));
        assert_eq!(pages_outside_summary(&pages), [Path::new("docs/guide/b.md")]);
        assert!(unlisted_pages(&pages).is_empty());
    }

    #[test]
    fn versions_are_compared() {
        let code = "pub const OTHER: u8 = 9;\npub(crate) const FORMAT: u16 = 12;\n";
        assert_eq!(constant_value(code, "FORMAT"), Some(12));
        assert_eq!(constant_value(code, "MISSING"), None);
        assert!(mentions_version("## History\nVersion 12: first.\n", 12));
        assert!(mentions_version("| version | u16 | 12 |", 12));
        assert!(!mentions_version("Version 1: first.\n12 bytes\n", 12));
    }
}
