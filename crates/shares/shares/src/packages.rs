//! Finds out whether this host has the server for a protocol.

use crate::Protocol;
use std::path::{Path, PathBuf};

const PROGRAM_DIRECTORIES: [&str; 6] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

fn has_program(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).chain(PROGRAM_DIRECTORIES.map(PathBuf::from)).any(|dir| dir.join(name).is_file())
}

/// Without its module, either server starts but serves nothing.
fn has_module(name: &str) -> bool {
    let multiarch = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    let is_in = |prefix| ["lib64", "lib", &multiarch].iter().any(|lib| Path::new(prefix).join(lib).join(name).exists());
    ["/usr", "/usr/local"].into_iter().any(is_in)
}

pub(crate) fn has_samba_module(name: &str) -> bool {
    has_module(&format!("samba/vfs/{name}.so"))
}

/// Returns the cause and the remedy if this host cannot serve the protocol.
pub fn missing_package(protocol: Protocol) -> Option<&'static str> {
    match protocol {
        Protocol::Nfs => (!has_program("ganesha.nfsd") || !has_module("ganesha/libfsalvfs.so"))
            .then_some("NFS-Ganesha is not installed; install the packages nfs-ganesha and nfs-ganesha-vfs"),
        Protocol::Smb if !["smbd", "net", "smbcontrol"].into_iter().all(has_program) => {
            Some("Samba is not installed; install the package samba")
        }
        Protocol::Smb => (!has_samba_module("shadow_copy2"))
            .then_some("Samba's module shadow_copy2 is not installed; install the package samba-vfs-modules"),
    }
}
