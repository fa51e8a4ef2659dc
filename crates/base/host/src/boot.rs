//! The kernel's boot id. Shared memory survives a process restart only while the boot id stays the same.

use std::path::Path;
use std::{fmt, fs, io};

/// The file that holds the boot id. It is read by path so that a mount namespace can substitute another file.
pub const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";
const MAX_LEN: usize = 64;

/// A boot id in the kernel's text form: at most 64 letters, digits and dashes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BootId(String);

impl BootId {
    /// Reads the boot id of the running kernel. Fails if the file is unreadable or malformed.
    pub fn read() -> io::Result<BootId> {
        Self::read_from(Path::new(BOOT_ID_PATH))
    }
    /// Like [`Self::read`], but from another file in the same format.
    pub fn read_from(path: &Path) -> io::Result<BootId> {
        let text = fs::read_to_string(path).map_err(|e| {
            io::Error::new(e.kind(), format!("failed to read the boot id from `{}`: {e}; mount /proc", path.display()))
        })?;
        let id = text.trim_end_matches('\n');
        if id.is_empty() || id.len() > MAX_LEN || !id.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "invalid boot id in `{}` (expected at most {MAX_LEN} letters, digits and dashes)",
                    path.display()
                ),
            ));
        }
        Ok(BootId(id.into()))
    }
    pub fn as_str(&self) -> &str {
        &self.0
    }
}
impl fmt::Display for BootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_kernel_boot_id_and_rejects_malformed_ones() {
        let id = BootId::read().unwrap();
        assert_eq!(id, BootId::read().unwrap());
        assert_eq!(id.as_str().len(), 36);
        let path = std::env::temp_dir().join(format!("pstorage-boot-{}", std::process::id()));
        for bad in ["", "\n", "a/b\n", "../x", "two words\n", &"a".repeat(65)] {
            fs::write(&path, bad).unwrap();
            let e = BootId::read_from(&path).unwrap_err().to_string();
            assert!(e.contains("invalid boot id"), "{e}");
        }
        fs::write(&path, "0b-1\n").unwrap();
        assert_eq!(BootId::read_from(&path).unwrap().as_str(), "0b-1");
        fs::remove_file(&path).unwrap();
        assert!(BootId::read_from(&path).unwrap_err().to_string().contains("mount /proc"));
    }
}
