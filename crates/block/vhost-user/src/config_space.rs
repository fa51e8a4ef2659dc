//! Tracks what the front end knows of the configuration space, which it caches, also across a reconnection.

use crate::blk::{self, CONFIG_SIZE, CacheMode, WRITEBACK_OFFSET};
use crate::channel::{self, Message};
use crate::inflight::Inflight;
use crate::{Ending, reject};
use block::Info;
use std::os::fd::{AsFd, OwnedFd};
use vhost::vhost_user::message::{BackendReq, VhostUserConfig};

/// The offset of the data in GET_CONFIG and SET_CONFIG.
const DATA: usize = size_of::<VhostUserConfig>();

pub(crate) struct ConfigSpace {
    mode: CacheMode,
    /// Whether the guest has set the mode through this connection.
    is_mode_set: bool,
    /// The device's size when the front end last read it, and when it was last told to read it.
    size_read: Option<u64>,
    size_announced: Option<u64>,
    /// Whether a queue has been started through this connection.
    was_started: bool,
    /// The socket for requests from the server to the front end.
    pub back_channel: Option<OwnedFd>,
}

impl ConfigSpace {
    pub fn new() -> ConfigSpace {
        let mode = CacheMode::Unknown;
        ConfigSpace {
            mode,
            is_mode_set: false,
            size_read: None,
            size_announced: None,
            was_started: false,
            back_channel: None,
        }
    }

    pub fn mode(&self) -> CacheMode {
        self.mode
    }

    /// Returns the reply to GET_CONFIG.
    pub fn read(&mut self, message: &Message, info: &Info) -> Result<Vec<u8>, Ending> {
        let (offset, data) = parse(message)?;
        // Only a front end that is creating the device is known to take over the mode.
        if self.mode == CacheMode::Unknown && !self.was_started {
            self.mode = CacheMode::WriteBack;
        }
        if offset == 0 {
            self.size_read = Some(info.size);
        }
        let space = blk::config_space(info, self.mode != CacheMode::WriteThrough);
        Ok([&message.payload[..DATA], &space[offset..offset + data.len()]].concat())
    }

    /// Handles SET_CONFIG, and returns whether it was for the one writable field.
    pub fn write(&mut self, message: &Message, inflight: Option<&Inflight>) -> Result<bool, Ending> {
        let (WRITEBACK_OFFSET, &[value]) = parse(message)? else { return Ok(false) };
        self.mode = if value == 0 { CacheMode::WriteThrough } else { CacheMode::WriteBack };
        self.is_mode_set = true;
        if let Some(inflight) = inflight {
            inflight.set_cache_mode(self.mode);
        }
        Ok(true)
    }

    /// Takes over the mode that the previous server has recorded, and records it for the next one.
    pub fn attach(&mut self, inflight: &Inflight) {
        if !self.is_mode_set && inflight.cache_mode() != CacheMode::Unknown {
            self.mode = inflight.cache_mode();
        }
        inflight.set_cache_mode(self.mode);
    }

    /// QEMU ignores an announcement that arrives while the device is stopped, so it is repeated after a start.
    pub fn on_start(&mut self) {
        (self.was_started, self.size_announced) = (true, None);
    }

    /// Tells the front end to read the size, unless it has the current one.
    pub fn announce(&mut self, size: u64) -> Result<(), Ending> {
        match &self.back_channel {
            Some(socket) if ![self.size_read, self.size_announced].contains(&Some(size)) => {
                self.size_announced = Some(size);
                channel::send(socket.as_fd(), BackendReq::CONFIG_CHANGE_MSG.into(), 0, &[], None)
            }
            _ => Ok(()),
        }
    }
}

/// Returns the offset and the data of an access.
fn parse(message: &Message) -> Result<(usize, &[u8]), Ending> {
    let access: VhostUserConfig = message.field(0)?;
    // Older versions of Cloud Hypervisor add 256, the offset of the space in a virtio-mmio device.
    let (offset, data) = (access.offset as usize % CONFIG_SIZE, &message.payload[DATA..]);
    if data.len() != access.size as usize || offset + data.len() > CONFIG_SIZE {
        return reject("the access has the wrong size or is beyond the configuration space");
    }
    Ok((offset, data))
}
