//! A vhost-user front end with a virtio-blk driver. It has one queue, and like QEMU with a Linux guest
//! it uses event indexes and lets the server record the requests in flight.

use anyhow::{Context, Result, ensure};
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::atomic::{Ordering, fence};
use vhost::vhost_user::message::{VhostUserHeaderFlag, VhostUserInflight};
use vhost::vhost_user::{Frontend, VhostUserFrontend, VhostUserProtocolFeatures};
use vhost::{VhostBackend, VhostUserMemoryRegionInfo, VringConfigData};
use virtio_bindings::virtio_blk::{VIRTIO_BLK_S_OK, VIRTIO_BLK_T_IN, VIRTIO_BLK_T_OUT};
use virtio_bindings::virtio_ring::{VIRTIO_RING_F_EVENT_IDX, VRING_DESC_F_NEXT, VRING_DESC_F_WRITE};
use vm_memory::{Bytes, FileOffset, GuestAddress, GuestMemoryMmap};
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};
use vmm_sys_util::poll::PollContext;

const QUEUE_SIZE: u16 = 256;
/// The descriptors of a request: its header, data and status.
const CHAIN_LENGTH: u16 = 3;
const SECTOR: u64 = 512;
const HEADER_SIZE: u32 = 16;
const PAGE: u64 = 4096;
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// The guest addresses of the descriptor table, the two rings, and the buffers.
const TABLE: u64 = 0;
const AVAILABLE: u64 = PAGE;
const USED: u64 = 2 * PAGE;
const BUFFERS: u64 = 3 * PAGE;
/// A ring starts with its flags and its index, and ends with the event index of the other ring.
const INDEX: u64 = 2;
const ENTRIES: u64 = 4;
const USED_EVENT: u64 = AVAILABLE + ENTRIES + 2 * QUEUE_SIZE as u64;
const AVAILABLE_EVENT: u64 = USED + ENTRIES + 8 * QUEUE_SIZE as u64;
/// The address of the guest's memory in the front end. The server only uses it to translate the ring addresses.
const USER_BASE: u64 = 1 << 40;

/// A connection to a vhost-user-blk server.
pub struct VhostClient {
    _front_end: Frontend,
    memory: GuestMemoryMmap,
    kick: EventFd,
    call: EventFd,
    interrupts: PollContext<u32>,
    /// The length of every request.
    length: u32,
    /// The indexes of the next request, of the first that no kick has considered, and of the next result.
    available: u16,
    announced: u16,
    used: u16,
}

impl VhostClient {
    /// Connects, and sets up buffers for reads of `length` bytes with the tags `0..depth`.
    pub fn connect(socket: &Path, length: u32, depth: u16) -> Result<VhostClient> {
        ensure!(depth <= QUEUE_SIZE / CHAIN_LENGTH, "the queue is too short for a depth of {depth}");
        let size = header_address(depth, length);
        let file = File::from(memfd_create("guest", MFdFlags::MFD_CLOEXEC)?);
        file.set_len(size)?;
        let backing = Some(FileOffset::new(file.try_clone()?, 0));
        let memory = GuestMemoryMmap::from_ranges_with_files([(GuestAddress(0), size as usize, backing)])?;
        let (kick, call) = (EventFd::new(EFD_NONBLOCK)?, EventFd::new(EFD_NONBLOCK)?);
        let interrupts = PollContext::new()?;
        interrupts.add(&call, 0)?;
        let _front_end = start_queue(socket, &file, &kick, &call)
            .with_context(|| format!("failed to set up the vhost-user device at `{}`", socket.display()))?;
        let client =
            VhostClient { _front_end, memory, kick, call, interrupts, length, available: 0, announced: 0, used: 0 };
        (0..depth).try_for_each(|tag| client.write_chain(tag, VRING_DESC_F_WRITE))?;
        Ok(client)
    }

    fn write_chain(&self, tag: u16, data_flags: u32) -> Result<()> {
        let header = header_address(tag, self.length);
        let buffers = [
            (header, HEADER_SIZE, VRING_DESC_F_NEXT),
            (header + PAGE, self.length, VRING_DESC_F_NEXT | data_flags),
            (header + u64::from(HEADER_SIZE), 1, VRING_DESC_F_WRITE),
        ];
        for (index, (address, length, flags)) in (tag * CHAIN_LENGTH..).zip(buffers) {
            let (flags, next) = ((flags as u16).to_le_bytes(), (index + 1).to_le_bytes());
            let descriptor = [&address.to_le_bytes()[..], &length.to_le_bytes(), &flags, &next].concat();
            self.memory.write_slice(&descriptor, GuestAddress(TABLE + u64::from(index) * 16))?;
        }
        Ok(())
    }

    /// Reads while no other request is in flight.
    pub fn read(&mut self, offset: u64) -> Result<Vec<u8>> {
        self.submit(0, offset).and_then(|()| self.receive())?;
        let mut data = vec![0; self.length as usize];
        self.memory.read_slice(&mut data, GuestAddress(BUFFERS + PAGE))?;
        Ok(data)
    }

    /// Writes while no other request is in flight, and checks that the server has not changed the guest's buffer.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        ensure!(data.len() == self.length as usize, "every request has {} bytes", self.length);
        let (buffer, mut after) = (GuestAddress(BUFFERS + PAGE), vec![0; data.len()]);
        self.memory.write_slice(data, buffer)?;
        self.write_chain(0, 0)?;
        self.make_available(0, VIRTIO_BLK_T_OUT, offset).and_then(|()| self.wait(0))?;
        self.memory.read_slice(&mut after, buffer)?;
        ensure!(after == data, "the server has changed the data of a write");
        self.write_chain(0, VRING_DESC_F_WRITE)
    }

    /// Makes a read available. The server is kicked when [`Self::receive`] has to wait.
    pub fn submit(&mut self, tag: u16, offset: u64) -> Result<()> {
        self.make_available(tag, VIRTIO_BLK_T_IN, offset)
    }

    fn make_available(&mut self, tag: u16, kind: u32, offset: u64) -> Result<()> {
        // The last byte overwrites the previous status.
        let mut request = [u8::MAX; HEADER_SIZE as usize + 1];
        request[..8].copy_from_slice(&u64::from(kind).to_le_bytes());
        request[8..16].copy_from_slice(&(offset / SECTOR).to_le_bytes());
        self.memory.write_slice(&request, GuestAddress(header_address(tag, self.length)))?;
        self.store(AVAILABLE + ENTRIES + u64::from(self.available % QUEUE_SIZE) * 2, tag * CHAIN_LENGTH)?;
        self.available = self.available.wrapping_add(1);
        self.store(AVAILABLE + INDEX, self.available)
    }

    /// Waits for any read to complete, and returns its tag. Fails if the read has failed.
    pub fn receive(&mut self) -> Result<u16> {
        self.wait(self.length)
    }

    /// Waits for a request whose result has `length` bytes of data.
    fn wait(&mut self, length: u32) -> Result<u16> {
        while self.load(USED + INDEX)? == self.used {
            self.store(USED_EVENT, self.used)?;
            fence(Ordering::SeqCst);
            let wanted = self.load(AVAILABLE_EVENT)?;
            if wanted.wrapping_sub(self.announced) < self.available.wrapping_sub(self.announced) {
                self.kick.write(1)?;
            }
            self.announced = self.available;
            if self.load(USED + INDEX)? == self.used {
                let is_signalled = self.interrupts.wait_timeout(TIMEOUT)?.iter_readable().next().is_some();
                ensure!(is_signalled, "the vhost-user server completed no request in {} s", TIMEOUT.as_secs());
                self.call.read()?;
            }
        }
        let entry = GuestAddress(USED + ENTRIES + u64::from(self.used % QUEUE_SIZE) * 8);
        let [head, written] = self.memory.read_obj::<[u32; 2]>(entry)?.map(u32::from_le);
        self.used = self.used.wrapping_add(1);
        let tag = u16::try_from(head)? / CHAIN_LENGTH;
        let status: u8 =
            self.memory.read_obj(GuestAddress(header_address(tag, self.length) + u64::from(HEADER_SIZE)))?;
        let is_complete = u32::from(status) == VIRTIO_BLK_S_OK && written == length + 1;
        ensure!(is_complete, "a request ended with status {status} after {written} bytes");
        Ok(tag)
    }

    fn load(&self, address: u64) -> Result<u16> {
        Ok(u16::from_le(self.memory.load(GuestAddress(address), Ordering::Acquire)?))
    }

    fn store(&self, address: u64, value: u16) -> Result<()> {
        Ok(self.memory.store(value.to_le(), GuestAddress(address), Ordering::Release)?)
    }
}

/// Returns the address of the page with a request's header and status. Its data starts on the next page.
fn header_address(tag: u16, length: u32) -> u64 {
    BUFFERS + u64::from(tag) * (PAGE + u64::from(length).next_multiple_of(PAGE))
}

fn start_queue(socket: &Path, memory: &File, kick: &EventFd, call: &EventFd) -> Result<Frontend> {
    let mut front_end = Frontend::connect(socket, 1)?;
    let features = front_end.get_features()?;
    ensure!(features >> VIRTIO_RING_F_EVENT_IDX & 1 == 1, "the server does not offer event indexes");
    let wanted = VhostUserProtocolFeatures::REPLY_ACK | VhostUserProtocolFeatures::INFLIGHT_SHMFD;
    front_end.set_protocol_features(wanted)?;
    front_end.set_hdr_flags(VhostUserHeaderFlag::NEED_REPLY);
    front_end.set_owner()?;
    front_end.set_features(features)?;
    let (layout, inflight) = front_end.get_inflight_fd(&VhostUserInflight::new(0, 0, 1, QUEUE_SIZE))?;
    front_end.set_inflight_fd(&layout, inflight.as_raw_fd())?;
    front_end.set_mem_table(&[VhostUserMemoryRegionInfo {
        guest_phys_addr: 0,
        memory_size: memory.metadata()?.len(),
        userspace_addr: USER_BASE,
        mmap_offset: 0,
        mmap_handle: memory.as_raw_fd(),
    }])?;
    let addresses = VringConfigData {
        queue_max_size: QUEUE_SIZE,
        queue_size: QUEUE_SIZE,
        desc_table_addr: USER_BASE + TABLE,
        avail_ring_addr: USER_BASE + AVAILABLE,
        used_ring_addr: USER_BASE + USED,
        ..VringConfigData::default()
    };
    front_end.set_vring_num(0, QUEUE_SIZE)?;
    front_end.set_vring_base(0, 0)?;
    front_end.set_vring_addr(0, &addresses)?;
    front_end.set_vring_call(0, call)?;
    front_end.set_vring_kick(0, kick)?;
    front_end.set_vring_enable(0, true)?;
    Ok(front_end)
}
