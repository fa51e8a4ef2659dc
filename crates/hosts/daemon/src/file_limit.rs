//! Divides the limit on open files between a server's connections and its store.

use chunk::ChunkServer;
use types::CsId;

pub struct FileLimit {
    files: u64,
    /// The limit kept the store from using its whole disk when that was last logged.
    caps_capacity: bool,
}

impl FileLimit {
    pub fn of_process() -> FileLimit {
        FileLimit { files: host::open_files::limit(), caps_capacity: false }
    }
    /// Returns how many connections a metadata server accepts: a quarter of the limit, but at least 4,096.
    pub fn connections(&self) -> usize {
        usize::try_from(self.files / 4).unwrap_or(usize::MAX).max(4096)
    }
    /// The same for a chunk server, which leaves at least half of the limit to its store.
    pub fn connections_beside_store(&self) -> usize {
        self.connections().min(usize::try_from(self.files / 2).unwrap_or(usize::MAX))
    }
    pub fn store_files(&self) -> u32 {
        u32::try_from(self.files - self.connections_beside_store() as u64).unwrap_or(u32::MAX)
    }
    /// Logs when the limit begins or ceases to keep a chunk server from using the `free` bytes of its disk.
    pub fn log_changes(&mut self, cs: CsId, node: &ChunkServer, free: Option<u64>) {
        let (files, is_capped) = (self.files, free.is_some_and(|free| node.store().is_limited_by_files(free)));
        match (std::mem::replace(&mut self.caps_capacity, is_capped), is_capped) {
            (false, true) => eprintln!(
                "chunk server {cs}: the hard limit of {files} open files caps its capacity at {} MiB{}; raise it \
                 (`ulimit -Hn`, or LimitNOFILE for a service) to use the whole disk",
                node.space().capacity >> 20,
                if node.store().format_version() == 1 { " until its store is upgraded at feature level 4" } else { "" }
            ),
            (true, false) => {
                eprintln!("chunk server {cs}: the limit of {files} open files no longer caps its capacity")
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_cannot_take_the_descriptors_of_the_store() {
        for (files, connections) in [(64, 32), (4096, 2048), (10_000, 4096), (1 << 20, 1 << 18)] {
            let limit = FileLimit { files, caps_capacity: false };
            assert_eq!(limit.connections_beside_store(), connections);
            assert_eq!(u64::from(limit.store_files()), files - connections as u64);
        }
    }
}
