//! `cargo xtask dist`, `deb` and `image`: build the files of a release.

mod charts;
mod contents;
mod deb;
pub mod files;
mod image;
mod licenses;
mod rpm;
mod tarball;

use crate::setup;
use crate::step::{self, cargo};
use contents::Contents;
use files::{recreate_dir, run_tool, write};
use std::path::{Path, PathBuf};
use std::process::Command;

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(clap::Args, Debug)]
pub struct Options {
    /// Package this pstorage binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Compress as fast as possible, for tests
    #[arg(long)]
    quick: bool,
    /// Leave the book out, for a machine without mdBook. The manual is still included as Markdown
    #[arg(long)]
    no_book: bool,
}

/// Builds the Debian packages and returns their paths, the main package last.
pub fn build_deb(root: &Path, options: &Options) -> Result<[PathBuf; 3], String> {
    let out = root.join("target/deb");
    deb::build(&with_book(prepare(root, options, &out, false)?, options)?, &out)
}

/// Builds the container image and returns its path.
pub fn build_image(root: &Path, options: &Options) -> Result<PathBuf, String> {
    let out = root.join("target/image");
    require(setup::for_image())?;
    image::build(&prepare(root, options, &out, false)?, &out)
}

/// Builds all packages, the image, the charts and their checksum file, and returns their paths.
pub fn build_all(root: &Path, options: &Options) -> Result<Vec<PathBuf>, String> {
    let out = root.join("target/dist");
    require(setup::for_image())?;
    if run_tool(Command::new("helm").arg("version")).is_err() {
        require(setup::for_kubernetes()).map_err(|_| "packaging the charts needs helm; install it, or micromamba")?;
    }
    let contents = with_book(prepare(root, options, &out, true)?, options)?;
    let mut files = Vec::from(deb::build(&contents, &out)?);
    files.extend([rpm::build(&contents, &out)?, tarball::build(&contents, &out)?, image::build(&contents, &out)?]);
    files.extend(charts::build(root, &out)?);
    let names = files.iter().filter_map(|file| file.file_name());
    let sums = out.join("SHA256SUMS");
    write(&sums, run_tool(Command::new("sha256sum").args(names).current_dir(&out))?, 0o644)?;
    files.push(sums);
    Ok(files)
}

fn require(missing: Vec<String>) -> Result<(), String> {
    if missing.is_empty() { Ok(()) } else { Err(missing.join("\n")) }
}

/// Builds the book, with the commands of the binary that is packaged.
fn with_book(contents: Contents, options: &Options) -> Result<Contents, String> {
    if options.no_book {
        return Ok(contents);
    }
    let book = crate::book::build(&contents.root, &contents.program(), &contents.work.join("book"));
    Ok(Contents {
        book: Some(book.map_err(|e| format!("{e}\n--no-book builds the packages without the book"))?),
        ..contents
    })
}

/// Installs missing tools, builds the binary unless one is given, and empties `out`.
fn prepare(root: &Path, options: &Options, out: &Path, has_rpm: bool) -> Result<Contents, String> {
    require(setup::for_packages(has_rpm))?;
    let program = match &options.program {
        Some(path) => path.clone(),
        None => {
            run_tool(step::command(&cargo()).args(["build", "--release", "-p", "pstorage"]).current_dir(root))?;
            root.join("target/release/pstorage")
        }
    };
    let contents = Contents::prepare(root, &program, &out.with_extension("work"), options.quick)?;
    recreate_dir(out).map(|()| contents)
}
