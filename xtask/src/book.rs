//! `cargo xtask book`: builds the manual as HTML with mdBook.
//!
//! The pages are written to be read in the repository, so they link to files outside `docs`. mdBook therefore gets a copy
//! of them with adjusted links, to which the command reference is added.

mod commands;

use crate::dist::files::{find, read, read_text, recreate_dir, run_tool, write};
use crate::docs::{self, SUMMARY};
use crate::setup;
use crate::step::{self, cargo};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The pages at the top of the repository, and their places in the book.
const PROJECT_PAGES: [(&str, &str); 5] = [
    ("README.md", "project/overview.md"),
    ("ARCHITECTURE.md", "project/architecture.md"),
    ("CONTRIBUTING.md", "project/contributing.md"),
    ("SECURITY.md", "project/security.md"),
    ("CHANGELOG.md", "project/changelog.md"),
];

#[derive(clap::Args, Debug)]
pub struct Options {
    /// Describe the commands of this pstorage binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// Builds the book in `target/book`, and returns the directory of its HTML files.
pub fn run(root: &Path, options: &Options) -> Result<PathBuf, String> {
    let program = match &options.program {
        Some(path) => path.clone(),
        None => {
            run_tool(step::command(&cargo()).args(["build", "-p", "pstorage"]).current_dir(root))?;
            root.join("target/debug/pstorage")
        }
    };
    build(root, &program, &root.join("target/book"))
}

/// Builds the book in `dir`, with the commands of `program`. Returns the directory of its HTML files.
pub fn build(root: &Path, program: &Path, dir: &Path) -> Result<PathBuf, String> {
    let (mdbook, source) = (setup::for_book()?, dir.join("src"));
    recreate_dir(dir)?;
    write(&dir.join("book.toml"), read(&root.join("package/book/book.toml"))?, 0o644)?;
    let manual = find(&root.join("docs"), &["-type", "f"])?.into_iter().map(|file| Path::new("docs").join(file));
    for file in manual.chain(PROJECT_PAGES.map(|(page, _)| page.into())) {
        copy(root, &file, &source)?;
    }
    commands::add(program, &source)?;
    run_tool(Command::new(mdbook).arg("build").arg(dir))?;
    Ok(dir.join("html"))
}

/// Copies a file into the book. A page brings along the files from `package` that it links to.
fn copy(root: &Path, file: &Path, source: &Path) -> Result<(), String> {
    let Some(to) = place(file).map(|place| source.join(place)) else { return Ok(()) };
    if file.extension().is_none_or(|extension| extension != "md") {
        return write(&to, read(&root.join(file))?, 0o644);
    }
    let text = read_text(&root.join(file))?;
    let linked = docs::links(&text).filter_map(|target| docs::resolve(file, target));
    linked.filter(|path| path.starts_with("package")).try_for_each(|path| copy(root, &path, source))?;
    write(&to, adjust_links(file, &text), 0o644)
}

/// Returns the path of a file of the repository within the book, if the book has it.
fn place(file: &Path) -> Option<PathBuf> {
    if let Ok(inner) = file.strip_prefix("docs") {
        // A directory has no page.
        file.extension()?;
        return Some(if inner.ends_with("README.md") { inner.with_file_name("index.md") } else { inner.into() });
    }
    let is_example = file.starts_with("package") && file.extension().is_some_and(|extension| extension != "md");
    let page = PROJECT_PAGES.iter().find(|(page, _)| file == Path::new(page));
    page.map(|(_, place)| place.into()).or(is_example.then(|| file.into()))
}

/// Points the links of `page` to their places in the book. A link to source code becomes its text and the path.
fn adjust_links(page: &Path, text: &str) -> String {
    let depth = place(page).map_or(0, |place| place.components().count() - 1);
    let (mut out, mut rest) = (String::new(), text);
    while let Some((before, (target, after))) =
        rest.split_once("](").and_then(|(before, tail)| Some((before, tail.split_once(')')?)))
    {
        out += before;
        rest = after;
        let (path, fragment) = target.split_at(target.find('#').unwrap_or(target.len()));
        let is_relative = !path.is_empty() && !path.contains(':');
        let Some(file) = docs::resolve(page, path).filter(|_| is_relative) else {
            out += &format!("]({target})");
            continue;
        };
        if let Some(place) = place(&file) {
            out += &format!("]({}{}{fragment})", "../".repeat(depth), place.display());
        } else if let Some(start) = out.rfind('[') {
            out.remove(start);
            let path = file.display().to_string();
            if !out[start..].contains(&path) {
                out += &format!(" (`{path}`)");
            }
        }
    }
    out + rest
}

/// Returns the path of the summary in the book's sources.
fn summary(source: &Path) -> PathBuf {
    source.join(place(Path::new(SUMMARY)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_lead_to_places_in_the_book() {
        let adjusted = |text| adjust_links(Path::new("docs/guide/a.md"), text);
        assert_eq!(adjusted("[b](b.md#part), [i](../README.md)."), "[b](../guide/b.md#part), [i](../index.md).");
        assert_eq!(adjusted("[r](../../README.md#limits)"), "[r](../project/overview.md#limits)");
        assert_eq!(adjusted("[x](../../package/examples/x.xml)"), "[x](../package/examples/x.xml)");
        assert_eq!(adjusted("[a] [the list](../../xtask/src/soak.rs)."), "[a] the list (`xtask/src/soak.rs`).");
        assert_eq!(adjusted("[`xtask/src`](../../xtask/src)"), "`xtask/src`");
        let unchanged = "[here](#part), [there](https://example.org/a.md), a](b";
        assert_eq!(adjusted(unchanged), unchanged);
        assert_eq!(adjust_links(Path::new("README.md"), "![d](docs/images/d.png)"), "![d](../images/d.png)");
    }
}
