//! Checks the guest's drivers, tools, network and migration in one boot.

mod block_devices;
#[path = "../../../testkit/src/build_directory.rs"]
mod build_directory;
mod open_iscsi;
mod vhost_user;

use anyhow::Result;
use guest::{HOST_ADDRESS, Image, Machine, Options, Output, TIMEOUT};
use std::io::Write;
use std::net::TcpListener;
use std::path::Path;

/// Starts a server that greets each client, and returns its port.
fn start_greeter() -> Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    std::thread::spawn(move || listener.incoming().try_for_each(|client| client?.write_all(b"hello")));
    Ok(port)
}

#[test]
#[ignore = "downloads a kernel and boots it"]
fn a_guest_runs_commands_and_migrates() -> Result<()> {
    let dir = std::env::temp_dir().join(format!("guest-{}", std::process::id()));
    let image = Image::build(&dir, &[Path::new("/usr/bin/tac")])?;
    let (named, other) = (start_greeter()?, start_greeter()?);
    let options = Options { host_ports: vec![named], ..Options::default() };
    let mut machine = Machine::start(&image, &options)?;

    let output = machine.run("printf '%s\\n' a \"b c\" | /usr/local/bin/tac >&2\nexit 3", TIMEOUT)?;
    assert_eq!(output, Output { status: 3, text: "b c\na\n".into() });
    machine.run_ok("modprobe -a nbd ublk_drv loop iscsi_tcp sd_mod", TIMEOUT)?;
    machine
        .run_ok("ls /dev/nbd0 /dev/ublk-control /dev/loop-control /dev/fuse /sys/class/iscsi_transport/tcp", TIMEOUT)?;
    machine.run_ok("fio --version; mkfs.ext4 -V; iscsid; iscsiadm --version", TIMEOUT)?;

    // The pause keeps the client's input open until the greeting has arrived.
    let mut greeting = |address, port| machine.run(&format!("sleep 3 | nc -w 3 {address} {port}"), TIMEOUT);
    assert_eq!(greeting(HOST_ADDRESS, named)?.text, "hello");
    assert_eq!(greeting("127.0.0.1", named)?.text, "hello");
    assert_ne!(greeting(HOST_ADDRESS, other)?.status, 0);

    machine.run_ok("echo kept >/tmp/note", TIMEOUT)?;
    machine.migrate(&image, &options)?;
    assert_eq!(machine.run_ok("cat /tmp/note", TIMEOUT)?, "kept");
    assert!(machine.qmp("query-status", "{}")?.contains(r#""status": "running""#));
    machine.power_off()?;
    Ok(std::fs::remove_dir_all(dir)?)
}
