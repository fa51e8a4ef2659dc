//! Checks a `VolumeCapability`, and decides which kind of storage provides it.

use super::names::Storage;
use crate::error::Result;
use bpfman_csi::v1::VolumeCapability;
use bpfman_csi::v1::volume_capability::AccessType;
use bpfman_csi::v1::volume_capability::access_mode::Mode;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileSystem {
    Ext4,
    Xfs,
}

impl FileSystem {
    /// For a blank volume whose capability names none.
    pub const DEFAULT: FileSystem = FileSystem::Xfs;

    pub fn name(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "ext4",
            FileSystem::Xfs => "xfs",
        }
    }

    pub fn from_name(name: &str) -> Option<FileSystem> {
        [FileSystem::Ext4, FileSystem::Xfs].into_iter().find(|kind| kind.name() == name)
    }
}

/// How a pod gets the storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    Block,
    /// A local file system on a volume.
    Local(FileSystem),
    /// A directory of the cluster's file system.
    Directory,
    /// Any file system.
    Mounted,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Capability {
    pub form: Form,
    mode: Mode,
    pub mount_options: Vec<String>,
}

impl Capability {
    pub fn parse(capability: Option<&VolumeCapability>) -> Result<Capability> {
        let Some(VolumeCapability { access_mode: Some(mode), access_type: Some(kind) }) = capability else {
            return Err(error!(InvalidArgument, "the request has no volume capability with an access type and mode"));
        };
        let mode = mode.mode();
        require!(mode != Mode::Unknown, InvalidArgument, "the access mode is unknown");
        let AccessType::Mount(mount) = kind else {
            require!(
                mode != Mode::MultiNodeSingleWriter,
                InvalidArgument,
                "a block volume cannot be read on one node while another writes it"
            );
            return Ok(Capability { form: Form::Block, mode, mount_options: Vec::new() });
        };
        let is_shared = matches!(mode, Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter);
        let form = match (mount.fs_type.as_str(), FileSystem::from_name(&mount.fs_type)) {
            (name, Some(_)) if is_shared => {
                return Err(error!(
                    InvalidArgument,
                    "{name} cannot be written on several nodes; for ReadWriteMany, use a StorageClass without csi.storage.k8s.io/fstype"
                ));
            }
            (_, Some(local)) => Form::Local(local),
            ("", _) if !is_shared => Form::Mounted,
            ("" | "pstorage", _) => Form::Directory,
            (other, _) => {
                return Err(error!(InvalidArgument, "unknown file system `{other}`: expected ext4, xfs or pstorage"));
            }
        };
        Ok(Capability { form, mode, mount_options: mount.mount_flags.clone() })
    }

    pub fn parse_all(all: &[VolumeCapability]) -> Result<Vec<Capability>> {
        require!(!all.is_empty(), InvalidArgument, "the request has no volume capabilities");
        all.iter().map(|capability| Capability::parse(Some(capability))).collect()
    }

    /// The access mode from which the sidecars have made this capability.
    pub fn kubernetes_mode(&self) -> &'static str {
        match self.mode {
            Mode::SingleNodeSingleWriter => "ReadWriteOncePod",
            Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly => "ReadOnlyMany",
            Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter => "ReadWriteMany",
            Mode::SingleNodeWriter | Mode::SingleNodeMultiWriter | Mode::Unknown => "ReadWriteOnce",
        }
    }

    pub fn is_read_only(&self) -> bool {
        matches!(self.mode, Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly)
    }

    /// Whether two nodes may write a block volume, as during a live migration.
    pub fn allows_second_node(&self) -> bool {
        self.mode == Mode::MultiNodeMultiWriter
    }

    pub fn allows_second_pod(&self) -> bool {
        self.mode != Mode::SingleNodeSingleWriter
    }

    pub fn check_fits(&self, storage: Storage) -> Result<()> {
        match (storage, self.form) {
            (Storage::Volume(name), Form::Directory) => {
                Err(error!(InvalidArgument, "`{name}` is a volume, so its file system can be written on only one node"))
            }
            (Storage::Directory(name), Form::Block | Form::Local(_)) => {
                Err(error!(InvalidArgument, "`{name}` is a directory, so it has no block device or local file system"))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the storage to create under `name`. The copy of a directory is a directory in any access mode, because backup programs
/// read each snapshot through a claim for one node.
pub fn storage_for<'a>(name: &'a str, all: &[Capability], is_from_directory: bool) -> Result<Storage<'a>> {
    let is_directory = all.iter().any(|capability| capability.form == Form::Directory)
        || is_from_directory && all.iter().all(|capability| capability.form == Form::Mounted);
    let storage = if is_directory { Storage::Directory(name) } else { Storage::Volume(name) };
    all.iter().try_for_each(|capability| capability.check_fits(storage)).map(|()| storage)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bpfman_csi::v1::volume_capability::{AccessMode, BlockVolume, MountVolume};

    fn parse(fs_type: Option<&str>, mode: Mode) -> Result<Capability> {
        let mount = |name: &str| AccessType::Mount(MountVolume { fs_type: name.into(), ..MountVolume::default() });
        let access_type = Some(fs_type.map_or(AccessType::Block(BlockVolume {}), mount));
        Capability::parse(Some(&VolumeCapability { access_mode: Some(AccessMode { mode: mode.into() }), access_type }))
    }

    #[test]
    fn only_a_directory_is_mounted_for_writing_on_several_nodes() {
        let form = |fs_type, mode| parse(fs_type, mode).ok().map(|capability| capability.form);
        assert_eq!(form(Some(""), Mode::MultiNodeMultiWriter), Some(Form::Directory));
        assert_eq!(form(Some("ext4"), Mode::MultiNodeMultiWriter), None);
        assert_eq!(form(Some("xfs"), Mode::MultiNodeSingleWriter), None);
        assert_eq!(form(Some("xfs"), Mode::MultiNodeReaderOnly), Some(Form::Local(FileSystem::Xfs)));
        assert_eq!(form(None, Mode::MultiNodeMultiWriter), Some(Form::Block));
        assert_eq!(form(Some("ntfs"), Mode::SingleNodeWriter), None);
        assert_eq!(form(Some(""), Mode::Unknown), None);
        let [any, shared] = [Mode::SingleNodeWriter, Mode::MultiNodeMultiWriter].map(|m| parse(Some(""), m).unwrap());
        assert_eq!(storage_for("a", std::slice::from_ref(&any), false), Ok(Storage::Volume("a")));
        assert_eq!(storage_for("a", std::slice::from_ref(&any), true), Ok(Storage::Directory("a")));
        assert_eq!(storage_for("a", &[any, shared.clone()], false), Ok(Storage::Directory("a")));
        assert!(storage_for("a", &[shared, parse(None, Mode::SingleNodeWriter).unwrap()], false).is_err());
    }
}
