//! Downloads and unpacks Debian packages of any architecture. It uses this host's package sources with a state of its own, so it
//! installs nothing, and adds no architecture to dpkg.

use crate::arch::Arch;
use crate::dist::files::{create_dir, read_text, recreate_dir, run_tool, write};
use std::path::{Path, PathBuf};
use std::process::Command;

pub struct Apt {
    dir: PathBuf,
}

/// A downloaded package.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Package {
    pub name: String,
    pub version: String,
    pub architecture: String,
    pub file: PathBuf,
}

/// Packages that are unpacked into one directory. Their installation scripts have not run.
pub struct Tree {
    pub root: PathBuf,
    /// Each package with the list of its files, one on each line.
    packages: Vec<(Package, String)>,
}

impl Apt {
    /// Fetches the current package lists.
    pub fn open(root: &Path, arch: Arch) -> Result<Apt, String> {
        let apt = Apt { dir: arch.dir(root).join("apt") };
        ["lists/partial", "cache/archives/partial", "pool"].iter().try_for_each(|d| create_dir(&apt.dir.join(d)))?;
        write(&apt.dir.join("status"), "", 0o644)?;
        let (dir, arch) = (apt.dir.display(), arch.debian());
        // The hooks would act on the host's own caches.
        let configuration = format!(
            "#clear APT::Architectures;\n#clear APT::Update;\n#clear Acquire::IndexTargets::deb::DEP-11;\n\
             APT::Architecture \"{arch}\";\nAPT::Architectures {{ \"{arch}\"; }};\nAPT::Install-Recommends \"false\";\n\
             Acquire::Languages \"none\";\nDebug::NoLocking \"true\";\nDir::Cache \"{dir}/cache\";\n\
             Dir::State::lists \"{dir}/lists\";\nDir::State::status \"{dir}/status\";\n\
             Dir::State::extended_states \"{dir}/extended_states\";\n"
        );
        write(&apt.dir.join("apt.conf"), configuration, 0o644)?;
        // One broken source, or a missing network, need not concern the packages that are wanted.
        if let Err(error) = run_tool(apt.command().arg("update")) {
            eprintln!("warning: the lists of {arch} packages may be out of date: {error}");
        }
        Ok(apt)
    }

    fn command(&self) -> Command {
        let mut command = Command::new("apt-get");
        command.args(["-qq", "--config-file"]).arg(self.dir.join("apt.conf")).current_dir(self.dir.join("pool"));
        command
    }

    /// Returns these packages and all that they depend on.
    pub fn download(&self, names: &[&str]) -> Result<Vec<Package>, String> {
        let hint = "this host's package sources must be Debian's, and offer the architecture";
        let list = run_tool(self.command().args(["install", "--print-uris"]).args(names));
        let list = list.map_err(|e| format!("{e}\n{hint}"))?;
        let mut packages = Vec::from_iter(list.lines().filter_map(|line| parse_line(line, &self.dir.join("pool"))));
        packages.sort();
        // This verifies the files that exist, so an interrupted download is repeated.
        run_tool(self.command().arg("download").args(packages.iter().map(|p| format!("{}={}", p.name, p.version))))?;
        Ok(packages)
    }

    /// Unpacks these packages and all that they depend on. The tree `name` is reused while their versions are the same.
    pub fn unpack(&self, name: &str, names: &[&str]) -> Result<Tree, String> {
        let (dir, packages) = (self.dir.join(name), self.download(names)?);
        let (root, stamp, wanted) = (dir.join("root"), dir.join("packages"), format!("{packages:#?}"));
        let list_of = |package: &Package| dir.join(format!("{}.list", package.name));
        if read_text(&stamp).ok().as_ref() != Some(&wanted) {
            recreate_dir(&dir)?;
            for package in &packages {
                let files = run_tool(Command::new("dpkg-deb").arg("--vextract").arg(&package.file).arg(&root))?;
                write(&list_of(package), files, 0o644)?;
            }
            write(&stamp, wanted, 0o644)?;
        }
        let packages = packages.into_iter().map(|package| read_text(&list_of(&package)).map(|files| (package, files)));
        Ok(Tree { root, packages: packages.collect::<Result<_, _>>()? })
    }
}

/// Parses a line of `--print-uris`, which has the address, the file's name, its size and its hash.
fn parse_line(line: &str, pool: &Path) -> Option<Package> {
    let file = line.split(' ').nth(1)?;
    let [name, version, architecture] = Vec::from_iter(file.strip_suffix(".deb")?.split('_'))[..] else { return None };
    let version = version.replace("%3a", ":");
    Some(Package { name: name.into(), version, architecture: architecture.into(), file: pool.join(file) })
}

impl Tree {
    /// Returns the file that an absolute path would lead to after installation, and its package.
    pub fn find(&self, path: &str) -> Option<(PathBuf, &Package)> {
        // Since Debian 13, packages have below `/usr` what was in `/bin`, `/sbin` and `/lib`.
        let (path, package) = [path.to_owned(), format!("/usr{path}")].into_iter().find_map(|path| {
            let lists = |files: &str| files.lines().any(|line| line.strip_prefix('.') == Some(&path));
            let (package, _) = self.packages.iter().find(|(_, files)| lists(files))?;
            Some((PathBuf::from(path), package))
        })?;
        let file = self.root.join(path.strip_prefix("/").ok()?);
        match std::fs::read_link(&file) {
            // An absolute link would otherwise lead to this host's file.
            Ok(target) if target.is_absolute() => self.find(target.to_str()?),
            _ => Some((file, package)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_has_the_version_with_its_epoch() {
        let package = parse_line("'file:/a.deb' zlib1g_1%3a1.2-1+b1_arm64.deb 82944 MD5Sum:0", Path::new("p")).unwrap();
        assert_eq!([package.name, package.version, package.architecture], ["zlib1g", "1:1.2-1+b1", "arm64"]);
        assert_eq!(package.file, Path::new("p/zlib1g_1%3a1.2-1+b1_arm64.deb"));
        assert_eq!(parse_line("Reading package lists...", Path::new("p")), None);
    }
}
