//! The CPU architectures that pstorage supports, and how to build and run programs for them.

use crate::setup;
use crate::step::Step;
use std::io::Read;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub enum Arch {
    #[value(alias = "x86_64")]
    Amd64,
    #[value(alias = "aarch64")]
    Arm64,
}

impl Arch {
    pub const ALL: [Arch; 2] = [Arch::Amd64, Arch::Arm64];

    /// Returns the architecture of this machine.
    pub fn host() -> Result<Arch, String> {
        let name = std::env::consts::ARCH;
        Arch::ALL.into_iter().find(|arch| arch.machine() == name).ok_or(format!("{name} is neither x86-64 nor arm64"))
    }

    pub fn is_host(self) -> bool {
        Arch::host() == Ok(self)
    }

    pub fn of_program(path: &Path) -> Result<Arch, String> {
        let (mut header, name) = (Vec::new(), path.display());
        let file = std::fs::File::open(path);
        file.and_then(|file| file.take(20).read_to_end(&mut header)).map_err(|e| format!("{name}: {e}"))?;
        Arch::of_elf_header(&header).ok_or(format!("{name} is not a Linux program for x86-64 or arm64"))
    }

    /// Reads `e_machine` of a 64-bit, little-endian file. See elf(5).
    fn of_elf_header(header: &[u8]) -> Option<Arch> {
        match header.strip_prefix(b"\x7fELF\x02\x01")?.get(12..14)? {
            [62, 0] => Some(Arch::Amd64),
            [183, 0] => Some(Arch::Arm64),
            _ => None,
        }
    }

    /// The name that Debian and container images use.
    pub fn debian(self) -> &'static str {
        match self {
            Arch::Amd64 => "amd64",
            Arch::Arm64 => "arm64",
        }
    }

    /// The name that `uname -m`, RPM and QEMU use.
    pub fn machine(self) -> &'static str {
        match self {
            Arch::Amd64 => "x86_64",
            Arch::Arm64 => "aarch64",
        }
    }

    /// The prefix of the GNU tools, and the name of Debian's library directories.
    pub fn triplet(self) -> String {
        format!("{}-linux-gnu", self.machine())
    }

    pub fn rust_target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine())
    }

    /// Holds the cross build, its toolchain and the downloaded packages.
    pub fn dir(self, root: &Path) -> PathBuf {
        root.join("target").join(self.debian())
    }

    /// Returns the directory in which [`Self::cargo`] puts the results of a profile, such as `release`.
    pub fn output_dir(self, root: &Path, profile: &str) -> PathBuf {
        let target = if self.is_host() { root.join("target") } else { self.dir(root).join(self.rust_target()) };
        target.join(profile)
    }

    /// Returns a step that runs cargo for this architecture, after installing what a cross build needs.
    pub fn cargo(self, root: &Path, args: &str) -> Result<Step, String> {
        let step = Step::cargo("build", args);
        if self.is_host() {
            return Ok(step);
        }
        let (target, rustc) = (self.rust_target(), setup::for_cross_build(self)?);
        let linker = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_"));
        let step = step.args(["--target", &target, "--target-dir", &self.dir(root).display().to_string()]);
        let step = step.env(&linker, &format!("{}-gcc", self.triplet()));
        // A wrapper such as clippy belongs to the default toolchain.
        Ok(step.env("RUSTC", &rustc.display().to_string()).without_env("RUSTC_WORKSPACE_WRAPPER"))
    }

    /// The shell words that run a program of this architecture on another one, with the cross compiler's C library.
    pub fn emulator(self) -> String {
        format!("qemu-{} -L /usr/{}", self.machine(), self.triplet())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_names_its_architecture() {
        assert_eq!(Arch::of_program(&std::env::current_exe().unwrap()), Arch::host());
        let header = |machine| [&b"\x7fELF\x02\x01"[..], &[0; 12], &[machine, 0]].concat();
        assert_eq!([183, 243].map(|machine| Arch::of_elf_header(&header(machine))), [Some(Arch::Arm64), None]);
        assert_eq!(Arch::of_elf_header(&header(183)[..19]), None);
        let error = Arch::of_program(&crate::root().join("Cargo.toml")).unwrap_err();
        assert!(error.ends_with("Cargo.toml is not a Linux program for x86-64 or arm64"), "{error}");
    }
}
