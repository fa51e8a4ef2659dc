//! `cargo xtask`: the workspace's test, check, benchmark and packaging tasks.
#![forbid(unsafe_code)]

mod apt;
mod arch;
mod arm64;
mod book;
mod ci;
mod components;
mod counts;
mod deny;
mod dev_build;
mod dist;
mod docs;
mod fuzz;
mod launch;
mod layers;
mod older_names;
mod plurals;
#[cfg(test)]
#[allow(dead_code)]
#[path = "../../tests/testkit/src/prerequisite.rs"]
mod prerequisite;
mod release_check;
mod setup;
mod skipped_tests;
mod soak;
mod source;
mod step;
mod suite;
mod targets;
mod tidy;
mod workspace;

use clap::{Args, Parser};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use step::Report;

/// Tests, checks, benchmarks and packaging for the pstorage workspace.
#[derive(Parser, Debug)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum Task {
    /// Install missing packages, then run the workspace tests, simulator seeds and crash images
    Test(suite::Options),
    /// Run `test`, and check formatting, lints, tidy rules and documentation
    Ci,
    /// Run long tests: thousands of seeds, mutants, end-to-end tests and fuzzing
    Soak(soak::Options),
    /// Run every soak test in its short form on the current commit. An interrupted check resumes
    ReleaseCheck(release_check::Options),
    /// Run the measuring tests and benchmarks one at a time, and print each figure beside its target
    Targets(targets::Options),
    /// Check crate layering, source rules and documentation links
    Tidy,
    /// Install the system packages that all tests and benchmarks need
    Setup,
    /// Run the simulator in an optimised build (seeds, run, scenarios, mutants)
    #[command(disable_help_flag = true)]
    Sim(Forwarded),
    /// Check recovery from crash images in an optimised build
    #[command(disable_help_flag = true)]
    Images(Forwarded),
    /// Run one end-to-end test in a release build; `cargo xtask e2e --help` lists them
    #[command(name = "e2e", disable_help_flag = true)]
    EndToEnd(Forwarded),
    /// Compare pstorage with other systems, or run a named benchmark; `cargo xtask bench help` lists them
    #[command(disable_help_flag = true)]
    Bench(Forwarded),
    /// Compare the HA planner with Pacemaker's scheduler; `cargo xtask ha-check --help` lists the comparisons
    #[command(disable_help_flag = true)]
    HaCheck(Forwarded),
    /// Count instructions on the I/O paths and fail if a count exceeds its baseline by more than 3%
    Counts {
        /// Save the counts as the new baseline
        #[arg(long)]
        record: bool,
    },
    /// Fuzz the decoders with libFuzzer; failing inputs are saved in fuzz/corpus
    Fuzz(fuzz::Options),
    /// Cross-build for arm64, and run tests and a mixed cluster under QEMU
    Arm64(arm64::Options),
    /// Check the dependencies' security advisories, licences and sources with cargo-deny
    Deny(deny::Options),
    /// Build the manual as a book in target/book, with a reference of all commands
    Book(book::Options),
    /// Build the Debian packages in target/deb
    Deb(dist::Options),
    /// Build a whole release in target/dist: packages, tarballs, the image, charts, the book, bills of materials and checksums
    Dist(dist::Options),
    /// Build the OCI image for Kubernetes in target/image, without a container engine
    Image(dist::Options),
    /// Put the files of the image into a new directory, as the Dockerfile does
    ImageFiles {
        directory: PathBuf,
        #[command(flatten)]
        options: dist::Options,
    },
    /// Run `dist`, upload its files to a GitHub repository and its registry, and put the book into target/site
    Publish(dist::publish::Options),
}

#[derive(Args, Debug)]
struct Forwarded {
    /// Arguments for the program
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

fn main() -> ExitCode {
    match run(&root(), Task::parse()) {
        Ok(report) => report.finish(),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn run(root: &Path, task: Task) -> Result<Report, String> {
    const SIM: &[&str] = &["--profile", "sim", "--package", "sim", "--all-features"];
    let mut report = Report::default();
    match task {
        Task::Test(options) => return suite::run(root, &options),
        Task::Ci => return ci::run(root),
        Task::Soak(options) => return soak::run(root, &options),
        Task::ReleaseCheck(options) => return release_check::run(root, &options),
        Task::Targets(options) => return targets::run(root, &options),
        Task::Tidy => ci::run_tidy(root, &mut report),
        Task::Setup => report.check("setup", setup::for_end_to_end),
        Task::Sim(Forwarded { args }) => return Err(launch::exec(root, SIM, None, &args)),
        Task::Images(Forwarded { args }) => return Err(launch::exec(root, SIM, Some("images"), &args)),
        Task::EndToEnd(Forwarded { args }) => {
            return Err(launch::exec(root, &["--release", "--package", "e2e"], None, &args));
        }
        Task::Bench(Forwarded { args }) => {
            let default = args.first().is_none_or(|arg| arg.starts_with('-')).then_some("compare");
            return Err(launch::exec(root, &["--release", "--package", "bench"], default, &args));
        }
        Task::HaCheck(Forwarded { args }) => {
            return Err(launch::exec(root, &["--release", "--package", "ha-check"], None, &args));
        }
        Task::Counts { record } => report.check("counts", || counts::run(root, record)),
        Task::Fuzz(options) => return fuzz::run(root, &options),
        Task::Arm64(options) => return arm64::run(root, &options),
        Task::Deny(options) => return deny::run(root, &options),
        Task::Book(options) => {
            println!("{}", book::run(root, &options)?.join("index.html").display());
            return Ok(Report::default());
        }
        Task::Deb(options) => {
            // The `debian-package` test reads the path from the last line of output.
            dist::build_deb(root, &options)?.iter().for_each(|package| println!("{}", package.display()));
            return Ok(Report::default());
        }
        Task::Image(options) => {
            println!("{}", dist::build_image(root, &options)?.display());
            return Ok(Report::default());
        }
        Task::ImageFiles { directory, options } => dist::build_image_files(root, &options, &directory)?,
        Task::Publish(options) => dist::publish::run(root, &options)?,
        Task::Dist(options) => {
            dist::build_all(root, &options, dist::LOCAL_IMAGE)?.iter().for_each(|file| println!("{}", file.display()));
            return Ok(Report::default());
        }
    }
    Ok(report)
}

/// Returns the workspace root.
fn root() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.parent().expect("xtask is a subdirectory of the workspace").to_path_buf()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_definition_is_valid() {
        Task::command().debug_assert();
    }

    #[test]
    fn options_are_forwarded_unchanged() {
        for line in ["e2e --help", "e2e posix --only fsx --keep", "bench --rounds 3", "bench help", "sim seeds -h"] {
            let words: Vec<&str> = line.split(' ').collect();
            match Task::try_parse_from(["xtask"].iter().chain(&words)).unwrap() {
                Task::EndToEnd(f) | Task::Bench(f) | Task::Sim(f) => assert_eq!(f.args, words[1..]),
                other => panic!("`{line}` was parsed as {other:?}"),
            }
        }
    }
}
