//! A chunk server's side: it hands out its read map and its files.

use crate::links::negotiation::random;
use host::direct::SharedWords;
use host::directory::RealDirectory;
use host::disk::FileId;
use host::sealed_memory;
use shm_ring::Mailbox;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

pub(crate) struct Export {
    directory: RealDirectory,
    map_bytes: usize,
    /// Created for the first client that asks.
    map: Option<(OwnedFd, SharedWords)>,
}

impl Export {
    /// Returns `None` if the directory's file system is not suitable.
    pub(crate) fn new(directory: RealDirectory, map_bytes: usize) -> Option<Export> {
        directory.is_shareable().then_some(Export { directory, map_bytes, map: None })
    }

    /// Sends the descriptor of `file`, or else of the map. Returns the secret that went with it, and the map if that was sent.
    pub(super) fn send(&mut self, mailbox: u128, file: Option<FileId>) -> io::Result<(u128, Option<SharedWords>)> {
        let secret = random()?;
        if let Some(file) = file {
            let fd = self.directory.share(file).map_err(io::Error::other)?;
            return Mailbox::send_descriptors(mailbox, secret, &[fd.as_fd()]).map(|()| (secret, None));
        }
        let (fd, map) = match &mut self.map {
            Some(map) => map,
            none => none.insert(sealed_memory::create("pstorage-read-map", self.map_bytes)?),
        };
        Mailbox::send_descriptors(mailbox, secret, &[fd.as_fd()]).map(|()| (secret, Some(map.clone())))
    }
}
