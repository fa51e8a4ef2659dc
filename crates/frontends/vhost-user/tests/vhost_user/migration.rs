//! Live migration: the dirty log, and the state in which the queues are handed over.

use crate::driver::{AVAILABLE, Driver, MEMORY_SIZE, OK, header};
use crate::server::{End, Server};
use crate::wait_until;
use block::Error;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use vhost::{VhostBackend, VhostUserDirtyLogRegion};
use virtio_bindings::virtio_blk::{VIRTIO_BLK_T_FLUSH, VIRTIO_BLK_T_IN};

const PAGE: usize = 4096;
const LOG_SIZE: u64 = MEMORY_SIZE / PAGE as u64 / 8;
/// All that the tests use of the guest's memory.
const USED_MEMORY: usize = 2 << 20;

fn send_log(driver: &Driver) -> File {
    let log = File::from(rustix::fs::memfd_create("log", rustix::fs::MemfdFlags::CLOEXEC).unwrap());
    log.set_len(LOG_SIZE).unwrap();
    let region = VhostUserDirtyLogRegion { mmap_size: LOG_SIZE, mmap_offset: 0, mmap_handle: log.as_raw_fd() };
    driver.front_end.set_log_base(0, Some(region)).unwrap();
    log
}

fn begin_migration(driver: &mut Driver) -> File {
    let log = send_log(driver);
    driver.is_migrating = true;
    driver.set_features().unwrap();
    log
}

fn content(file: &File, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

/// Leaves the guest with a new server that knows only the guest's memory and the queues' positions.
fn arrive(server: &mut Server, driver: &mut Driver, bases: Option<&[u16]>) {
    server.restart(End::Kill);
    (driver.inflight, driver.is_migrating) = (None, false);
    driver.connect(server);
    driver.config();
    driver.start(bases).unwrap();
}

#[test]
fn every_page_that_the_server_changes_is_marked() {
    let server = Server::new();
    server.file().write_all_at(&[7; 1 << 16], 0).unwrap();
    let mut driver = Driver::new(&server);
    let log = begin_migration(&mut driver);
    server.control().hold = 0..1;
    let read = driver.read(1, 0, 5 * PAGE);
    server.settle();
    let before = content(&driver.file, USED_MEMORY);
    log.write_all_at(&[0; LOG_SIZE as usize], 0).unwrap();
    server.control().hold = 0..0;
    wait_until(|| driver.has_result(1));
    driver.stop();
    let (after, marks) = (content(&driver.file, USED_MEMORY), content(&log, LOG_SIZE as usize));
    let changed = (0..USED_MEMORY / PAGE).filter(|page| before[page * PAGE..][..PAGE] != after[page * PAGE..][..PAGE]);
    let marked = Vec::from_iter(changed.map(|page| marks[page / 8] >> (page % 8) & 1));
    assert_eq!(marked, [1; 7], "six pages of data and status, and the used ring");
    assert!(marks.iter().map(|byte| byte.count_ones()).sum::<u32>() <= 10);
    assert_eq!(driver.output(read), (OK, vec![7; 5 * PAGE]));
}

#[test]
fn a_restarted_server_waits_for_the_log_and_marks_every_page() {
    let mut server = Server::new();
    let mut driver = Driver::new(&server);
    begin_migration(&mut driver);
    server.restart(End::Kill);
    let read = driver.read(0, 0, 512);
    driver.reconnect(&server).unwrap();
    server.settle();
    assert_eq!(server.control().submitted, []);
    let log = send_log(&driver);
    assert_eq!(driver.finish(0, read).0, OK);
    assert_eq!(content(&log, LOG_SIZE as usize), [u8::MAX; LOG_SIZE as usize]);
}

/// A paused guest can be migrated without another message, so every stop has to wait.
#[test]
fn a_stop_waits_for_a_write_and_flushes_it() {
    for is_live in [true, false] {
        let server = Server::new();
        let mut driver = Driver::new(&server);
        let _log = is_live.then(|| begin_migration(&mut driver));
        server.control().hold = 0..1;
        let write = driver.write(0, 0, &[1; 512]);
        wait_until(|| server.control().submitted.len() == 1);
        std::thread::scope(|scope| {
            let stop = scope.spawn(|| driver.stop());
            // A stop gives up on a read after two seconds.
            std::thread::sleep(std::time::Duration::from_millis(2500));
            assert!(!stop.is_finished());
            server.control().hold = 0..0;
        });
        assert_eq!(driver.finish(0, write).0, OK);
        assert_eq!(server.control().submitted[1].0, "flush");
    }
}

#[test]
fn unfinished_requests_run_once_at_the_destination() {
    for (is_live, is_killed) in [(true, false), (false, false), (false, true)] {
        let mut server = Server::new();
        let mut driver = Driver::new(&server);
        let log = is_live.then(|| begin_migration(&mut driver));
        server.control().error = Some(Error::NoSpace);
        let write = driver.write(0, 1, &[1; 512]);
        // Later requests overtake it.
        for _ in 0..3 {
            assert_eq!(driver.run(&header(VIRTIO_BLK_T_IN, 2), 512).0, OK);
        }
        server.settle();
        let bases = (!is_killed).then(|| driver.stop());
        let page = (driver.queues[0].table + AVAILABLE) as usize / PAGE;
        assert!(log.is_none_or(|log| content(&log, LOG_SIZE as usize)[page / 8] >> (page % 8) & 1 == 1));
        arrive(&mut server, &mut driver, bases.as_deref());
        assert_eq!(driver.finish(0, write).0, OK);
        server.settle();
        assert!(!driver.has_result(0) && server.control().submitted.len() == 1);
        assert_eq!(server.content(512, 512), [1; 512]);
    }
}

#[test]
fn a_guest_that_arrives_gets_durable_writes_until_it_flushes() {
    let mut server = Server::new();
    let mut driver = Driver::new(&server);
    let bases = driver.stop();
    arrive(&mut server, &mut driver, Some(&bases));
    for is_durable in [true, false] {
        assert_eq!(driver.write_sector(0, 1), OK);
        assert_eq!(server.control().submitted.last().unwrap().2, is_durable);
        assert_eq!(driver.run(&header(VIRTIO_BLK_T_FLUSH, 0), 0).0, OK);
    }
}

fn has_mark(server: &Server) -> bool {
    !server.marks.lock().unwrap().is_empty()
}

/// Moves the guest, and checks that its next write does not reach the disk.
fn expect_refusal(server: &mut Server, driver: &mut Driver, bases: Option<&[u16]>) {
    server.restart(End::Kill);
    (driver.inflight, driver.is_migrating) = (None, false);
    driver.write(0, 5, &[2; 512]);
    // QEMU reconnects for ever, and then keeps its inflight region.
    for attempt in 1..=2 {
        driver.connect(server);
        _ = driver.start(bases);
        wait_until(|| server.control().counts.rejected == attempt);
    }
    assert_eq!(server.control().submitted.iter().filter(|(kind, ..)| *kind == "write").count(), 0);
}

#[test]
fn the_destination_refuses_a_guest_whose_server_died_during_the_migration() {
    let mut server = Server::new();
    let mut driver = Driver::new(&server);
    assert_eq!(driver.write_sector(0, 1), OK);
    begin_migration(&mut driver);
    wait_until(|| has_mark(&server));
    expect_refusal(&mut server, &mut driver, None);

    // The same guest may boot again.
    let mut driver = Driver::new(&server);
    assert_eq!(driver.write_sector(0, 1), OK);
    wait_until(|| !has_mark(&server));
}

#[test]
fn the_destination_refuses_a_guest_whose_last_flush_has_failed() {
    for is_live in [true, false] {
        let mut server = Server::new();
        let mut driver = Driver::new(&server);
        assert_eq!(driver.write_sector(0, 1), OK);
        let _log = is_live.then(|| begin_migration(&mut driver));
        server.control().flush_error = Some(Error::Io("writes were lost".into()));
        let bases = driver.stop();
        assert!(has_mark(&server));
        expect_refusal(&mut server, &mut driver, Some(&bases));
    }
}

#[test]
fn a_guest_that_stays_after_its_server_died_continues_and_can_migrate_later() {
    let mut server = Server::new();
    let mut driver = Driver::new(&server);
    assert_eq!(driver.write_sector(0, 1), OK);
    begin_migration(&mut driver);
    wait_until(|| has_mark(&server));
    server.restart(End::Kill);
    driver.is_migrating = false;
    driver.reconnect(&server).unwrap();
    assert_eq!(driver.write_sector(0, 2), OK);
    wait_until(|| !has_mark(&server));
    let bases = driver.stop();
    arrive(&mut server, &mut driver, Some(&bases));
    assert_eq!(driver.write_sector(0, 3), OK);
}
