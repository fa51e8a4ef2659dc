//! The options that an administrator adds to a server's configuration, and those that pstorage's guarantees reserve.

use crate::Protocol;
use anyhow::Result;
use session::{bail_as, ensure_as};
use std::collections::BTreeMap;
use std::process::{Command, Stdio};

/// The values by name. A name is in the form of [`normalize_option`].
pub type Options = BTreeMap<String, String>;

/// Samba's modules in this option are loaded before those of the share.
pub(crate) const SAMBA_MODULES: &str = "vfs objects";
const TEXT_MAX: usize = 1024;

const ACCESS: &str = "it decides who has access";
const IDENTITY: &str = "the server must be the same on every node, and must not disturb the host's own";
const COHERENCE: &str = "other hosts change and lock the same files";
const DURABILITY: &str = "acknowledged writes and locks must survive a failover";
const MONITOR: &str = "pstorage monitors the server through it";

/// The names are without spaces, as Samba compares them, and include the synonyms. `*` stands for any text at one end.
const RESERVED_BY_SAMBA: [(&str, &str); 7] = [
    (
        ACCESS,
        "adminusers allowhosts denyhosts hostsallow hostsdeny forceuser forcegroup group guest* onlyguest public \
         maptoguest restrictanonymous validusers invalidusers readlist writelist readonly writable writeable writeok \
         security serverrole realm workgroup passdb* smbpasswdfile passwd* pampasswordchange unixpasswordsync \
         obeypamrestrictions nullpasswords encryptpasswords usernamemap* algorithmicridbase idmap* winbind* usershare* \
         registryshares default defaultservice autoservices preload *widelinks printable printok mindomainuid",
    ),
    (
        IDENTITY,
        "path directory root rootdir rootdirectory netbiosname interfaces bindinterfacesonly smbports \
         serversmbtransports disablenetbios servermultichannelsupport clustering privatedir privatedirectory binddnsdir \
         binddnsdirectory lockdir lockdirectory statedirectory cachedirectory piddirectory ncalrpcdir loadprinters \
         disablespoolss printcap printcapname",
    ),
    (COHERENCE, "*oplocks smb2leases smb3directoryleases durablehandles locking posixlocking"),
    (DURABILITY, "strictsync aiowritebehind"),
    (MONITOR, "available -valid"),
    ("it would replace the configuration", "include configfile configbackend copy preloadmodules vfsobject shadow:*"),
    ("it runs a program as root on the nodes", "*command *script *exec *program panicaction perfcountmodule"),
];

/// The blocks of NFS-Ganesha's configuration that take options. A name without a block is in the first.
pub(crate) const GANESHA_BLOCKS: [&str; 5] = ["export", "nfs_core_param", "nfsv4", "mdcache", "log"];
const RESERVED_BY_GANESHA: [(&str, &str); 5] = [
    (ACCESS, "access_type squash anonymous_uid anonymous_gid privilegedport sectype client clients manage_gids"),
    (
        IDENTITY,
        "export_id path pseudo tag filesystem_id fsal fsid_device bind_addr nfs_port nfs_program *protocols transports \
         enable_udp enable_nlm enable_rquota clustered server_owner server_scope only_numeric_owners \
         allow_numeric_owners plugins_dir allow_set_io_flusher_fail",
    ),
    (COHERENCE, "attr_expiration_time dir_chunk delegations trust_readdir_negative_cache pnfs_*"),
    (DURABILITY, "lease_lifetime grace_period graceless recovery*"),
    (MONITOR, "minor_versions"),
];

/// Both servers ignore the case of a name. For NFS-Ganesha, the result is `BLOCK.NAME`.
pub fn normalize_option(protocol: Protocol, name: &str) -> String {
    let name = Vec::from_iter(name.split_whitespace()).join(" ").to_lowercase();
    match protocol {
        Protocol::Nfs if !name.contains('.') => format!("{}.{name}", GANESHA_BLOCKS[0]),
        Protocol::Smb if name.replace(' ', "") == SAMBA_MODULES.replace(' ', "") => SAMBA_MODULES.into(),
        _ => name,
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    }
}

fn consists_of(text: &str, punctuation: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// Fails unless the option is one setting in the server's file, and leaves pstorage's own settings alone.
pub(crate) fn check(protocol: Protocol, name: &str, value: &str) -> Result<()> {
    let (reserved, key, is_value) = match protocol {
        Protocol::Smb => {
            // A backslash at the end would continue the line.
            let is_line = !value.contains(char::is_control) && !value.trim_end().ends_with('\\');
            let is_value = if name == SAMBA_MODULES { consists_of(value, "_ ") } else { is_line };
            (&RESERVED_BY_SAMBA[..], name.replace(' ', ""), is_value)
        }
        Protocol::Nfs => {
            let Some((_, key)) = name.split_once('.').filter(|(block, _)| GANESHA_BLOCKS.contains(block)) else {
                bail_as!(InvalidInput, "`{name}` is in none of the blocks {}", GANESHA_BLOCKS.join(", "));
            };
            (&RESERVED_BY_GANESHA[..], key.to_owned(), !value.is_empty() && consists_of(value, "_.,-"))
        }
    };
    let is_name = key.starts_with(|c: char| c.is_ascii_alphabetic())
        && consists_of(&key, if protocol == Protocol::Smb { "_:-" } else { "_" })
        && name == normalize_option(protocol, name)
        && name.len() <= TEXT_MAX;
    ensure_as!(InvalidInput, is_name, "`{}` is not the name of an option", name.escape_debug());
    for (reason, patterns) in reserved {
        let is_reserved = patterns.split(' ').any(|pattern| matches(pattern, &key));
        ensure_as!(InvalidInput, !is_reserved, "the option `{name}` cannot be set, because {reason}");
    }
    // Such a module keeps attributes in a database, which is new at each start of the server.
    if let Some(module) = value.split(' ').find(|module| name == SAMBA_MODULES && module.ends_with("_tdb")) {
        bail_as!(InvalidInput, "the module `{}` cannot be loaded, because {DURABILITY}", module.escape_debug());
    }
    ensure_as!(
        InvalidInput,
        is_value && value.len() <= TEXT_MAX,
        "`{}` cannot be the value of `{name}`; see the server's manual",
        value.escape_debug()
    );
    Ok(())
}

/// Fails if this host has Samba, and that rejects the option.
pub fn check_with_samba(name: &str, value: &str) -> Result<()> {
    let mut testparm = Command::new("testparm");
    // Its other checks fail on a host without Samba's default directories, which shares do not use.
    testparm
        .args(["--suppress-prompt", "--skip-logic-checks", &format!("--option={name}={value}"), "/dev/null"])
        .stdin(Stdio::null());
    let is_rejected = testparm.output().is_ok_and(|output| !output.status.success());
    ensure_as!(InvalidInput, !is_rejected, "Samba's testparm rejects `{name} = {value}`; see smb.conf(5)");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(protocol: Protocol, name: &str, value: &str) -> bool {
        check(protocol, &normalize_option(protocol, name), value).is_ok()
    }

    #[test]
    fn an_option_cannot_override_a_guarantee_or_add_a_line() {
        for (name, value) in [("Veto  Files", "/*.mp3/"), ("fruit:model", "Xserve"), ("VFSobjects", "recycle")] {
            assert!(is_accepted(Protocol::Smb, name, value), "{name}");
        }
        for name in ["Write OK", "o p locks", "root preexec", "shadow:snapdir", "[other]", "a=b", ";a", ""] {
            assert!(!is_accepted(Protocol::Smb, name, "yes"), "{name}");
        }
        for (name, value) in [("comment", "a\nguest ok = yes"), ("comment", "a\\ "), ("vfs objects", "/tmp/a.so")] {
            assert!(!is_accepted(Protocol::Smb, name, value), "{value}");
        }
        for (name, value) in [("vfs objects", "recycle xattr_tdb"), ("aio write behind", "/*.tmp/")] {
            assert!(!is_accepted(Protocol::Smb, name, value), "{value}");
        }
        assert!(is_accepted(Protocol::Nfs, "MaxRead", "65536"));
        assert!(is_accepted(Protocol::Nfs, "NFS_CORE_PARAM.RPC_Max_Connections", "2048"));
        for (name, value) in [("Squash", "none"), ("NFSv4.Graceless", "true"), ("VFS.a", "1"), ("MaxRead", "1; a = 2")]
        {
            assert!(!is_accepted(Protocol::Nfs, name, value), "{name}");
        }
    }
}
