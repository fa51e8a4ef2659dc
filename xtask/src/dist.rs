//! `cargo xtask dist`, `deb` and `image`: build the files of a release.

#[cfg(test)]
mod chart_values;
mod charts;
mod contents;
mod crates;
mod deb;
pub mod files;
mod image;
mod licenses;
pub mod publish;
mod rpm;
mod sbom;
mod tarball;

use crate::arch::Arch;
use crate::setup;
use crate::step;
use contents::Contents;
use files::{recreate_dir, run_tool, write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The image's name in its archive, and in the charts' default values.
pub const LOCAL_IMAGE: &str = "localhost/pstorage";
const BUILD_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

#[derive(clap::Args, Debug)]
pub struct Options {
    /// The architectures, separated by commas. The default is those of --program, or else both for `dist`, and this host's for
    /// `deb` and `image`
    #[arg(long, value_delimiter = ',')]
    arch: Vec<Arch>,
    /// Package this pstorage binary instead of building one. Can be given once for each architecture
    #[arg(long, value_name = "FILE")]
    program: Vec<PathBuf>,
    /// Compress as fast as possible, for tests
    #[arg(long)]
    quick: bool,
    /// Leave the book out, for a machine without mdBook. The manual is still included as Markdown
    #[arg(long)]
    no_book: bool,
}

impl Options {
    pub fn for_tests(programs: &[PathBuf]) -> Options {
        Options { arch: Vec::new(), program: programs.into(), quick: true, no_book: true }
    }
}

/// An architecture, and its binary unless that is to be built.
type Target = (Arch, Option<PathBuf>);

/// Builds the Debian packages and returns their paths, the main packages last.
pub fn build_deb(root: &Path, options: &Options) -> Result<Vec<PathBuf>, String> {
    let out = root.join("target/deb");
    deb::build(&with_book(prepare(root, options, &[Arch::host()?], &out, false)?, options)?, &out)
}

/// Builds the container image and returns its path.
pub fn build_image(root: &Path, options: &Options) -> Result<PathBuf, String> {
    let out = root.join("target/image");
    Ok(image::build(&prepare(root, options, &[Arch::host()?], &out, false)?, &out)?.archive)
}

/// Puts the files of the container image into `directory`.
pub fn build_image_files(root: &Path, options: &Options, directory: &Path) -> Result<(), String> {
    if directory.exists() {
        return Err(format!("{} exists; name a new directory", directory.display()));
    } else if options.arch.len() > 1 || options.program.len() > 1 {
        return Err("a directory holds the files of one architecture; name only one".into());
    }
    let all = prepare(root, options, &[Arch::host()?], &root.join("target/image-files"), false)?;
    image::stage_files(&all[0], directory).map(drop)
}

/// Builds all files of a release, and returns their paths. The charts pull the image from `image_name`.
pub fn build_all(root: &Path, options: &Options, image_name: &str) -> Result<Vec<PathBuf>, String> {
    let out = root.join("target/dist");
    if run_tool(Command::new("helm").arg("version")).is_err() {
        require(setup::for_kubernetes()).map_err(|_| "packaging the charts needs helm; install it, or micromamba")?;
    }
    let all = with_book(prepare(root, options, &Arch::ALL, &out, true)?, options)?;
    let (mut files, image) = (deb::build(&all, &out)?, image::build(&all, &out)?);
    for (contents, packages) in all.iter().zip(&image.packages) {
        files.extend([rpm::build(contents, &out)?, tarball::build(contents, &out)?]);
        files.push(sbom::build(contents, packages, &out)?);
    }
    files.push(image.archive);
    files.extend(charts::build(root, &out, image_name)?);
    files.extend(tarball::build_book(&all[0], &out)?);
    let names = files.iter().filter_map(|file| file.file_name());
    let sums = out.join("SHA256SUMS");
    write(&sums, run_tool(Command::new("sha256sum").args(names).current_dir(&out))?, 0o644)?;
    files.push(sums);
    Ok(files)
}

fn require(missing: Vec<String>) -> Result<(), String> {
    if missing.is_empty() { Ok(()) } else { Err(missing.join("\n")) }
}

/// Builds the book, with the commands of the first binary.
fn with_book(all: Vec<Contents>, options: &Options) -> Result<Vec<Contents>, String> {
    if options.no_book {
        return Ok(all);
    }
    let book = crate::book::build(&all[0].root, &all[0].runnable(), &all[0].work.join("book"));
    let book = book.map_err(|e| format!("{e}\n--no-book builds the packages without the book"))?;
    Ok(all.into_iter().map(|contents| Contents { book: Some(book.clone()), ..contents }).collect())
}

/// Returns at least one target. This host's comes first, because its binary needs no emulator.
fn select(wanted: &[Arch], programs: &[(Arch, &PathBuf)], default: &[Arch]) -> Result<Vec<Target>, String> {
    let given = Vec::from_iter(programs.iter().map(|(arch, _)| *arch));
    let wanted = [wanted, &given].into_iter().find(|list| !list.is_empty()).unwrap_or(default);
    for (n, (arch, path)) in programs.iter().enumerate() {
        let (path, name) = (path.display(), arch.debian());
        if !wanted.contains(arch) {
            return Err(format!("{path} is a program for {name}, which --arch does not name"));
        } else if given[..n].contains(arch) {
            return Err(format!("{path} is a second program for {name}; give --program once for each architecture"));
        }
    }
    let mut arches = Vec::from_iter(Arch::ALL.into_iter().filter(|arch| wanted.contains(arch)));
    arches.sort_by_key(|arch| !arch.is_host());
    let program_of = |arch| programs.iter().find(|(other, _)| *other == arch).map(|(_, path)| path.into());
    Ok(arches.into_iter().map(|arch| (arch, program_of(arch))).collect())
}

/// Installs missing tools, builds the binaries that are not given, and empties `out`.
fn prepare(
    root: &Path,
    options: &Options,
    default: &[Arch],
    out: &Path,
    has_rpm: bool,
) -> Result<Vec<Contents>, String> {
    let programs = options.program.iter().map(|path| Ok((Arch::of_program(path)?, path)));
    let targets = select(&options.arch, &programs.collect::<Result<Vec<_>, String>>()?, default)?;
    require(setup::for_packages(has_rpm))?;
    // A missing tool is reported before the first of the long builds.
    let mut builds = Vec::new();
    for (arch, program) in &targets {
        require(setup::for_foreign_programs(*arch))?;
        builds.extend(program.is_none().then(|| arch.cargo(root, "build --release -p pstorage")).transpose()?);
    }
    for build in builds {
        let build = step::Step { timeout: BUILD_TIMEOUT, ..build };
        step::execute(root, &build, &mut Vec::new()).map_err(|e| format!("the build failed: {e}"))?;
    }
    let work = out.with_extension("work");
    recreate_dir(&work)?;
    let all = targets.into_iter().map(|(arch, program)| {
        let program = program.unwrap_or_else(|| arch.output_dir(root, "release").join("pstorage"));
        Contents::prepare(root, arch, &program, &work.join(arch.debian()), options.quick)
    });
    let all = all.collect::<Result<_, _>>()?;
    recreate_dir(out).map(|()| all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Arch::{Amd64, Arm64};

    #[test]
    fn given_programs_select_their_architectures() {
        let path = PathBuf::from("p");
        let sorted = |wanted: &[Arch], programs: &[(Arch, &PathBuf)]| {
            let mut targets = select(wanted, programs, &Arch::ALL)?;
            targets.sort();
            Ok::<_, String>(targets)
        };
        assert_eq!(sorted(&[], &[]), Ok(vec![(Amd64, None), (Arm64, None)]));
        assert_eq!(sorted(&[Arm64, Arm64], &[]), Ok(vec![(Arm64, None)]));
        assert_eq!(sorted(&[], &[(Arm64, &path)]), Ok(vec![(Arm64, Some(path.clone()))]));
        assert_eq!(sorted(&Arch::ALL, &[(Arm64, &path)]), Ok(vec![(Amd64, None), (Arm64, Some(path.clone()))]));
        assert!(sorted(&[Arm64], &[(Amd64, &path)]).unwrap_err().contains("for amd64, which --arch does not name"));
        assert!(sorted(&[], &[(Amd64, &path); 2]).unwrap_err().contains("a second program for amd64"));
    }
}
