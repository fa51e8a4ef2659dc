//! QEMU migrates a guest over vhost-user. The guest is only firmware, which has used the disk and keeps its queue running.

use crate::cluster;
use anyhow::{Result, ensure};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

const REFUSAL: &str = "the guest has migrated here, but";
const PROMPT: &str = "(qemu) ";

/// Starts a gateway and a QEMU with these names.
fn start(c: &mut ManualCluster, name: &str, options: &str) -> Result<()> {
    c.start_gateway(name, &format!("vhost-user v --socket {name}.sock"))?;
    let qemu = format!(
        "exec qemu-system-x86_64 -accel tcg -nodefaults -display none -m 32M -monitor unix:{name}.monitor,server,nowait \
         -object memory-backend-memfd,id=mem,size=32M,share=on -machine memory-backend=mem \
         -chardev socket,id=disk,path={name}.sock,reconnect=1 -device vhost-user-blk-pci,chardev=disk {options}"
    );
    c.spawn_command(&format!("qemu-{name}"), c.shell(&qemu))?;
    wait_until("the monitor", TIMEOUT, || monitor(c, name, "info status").is_ok())?;
    Ok(())
}

fn monitor(c: &ManualCluster, name: &str, command: &str) -> Result<String> {
    let mut socket = UnixStream::connect(c.path(&format!("{name}.monitor")))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    writeln!(socket, "{command}")?;
    let (mut output, mut buffer) = (String::new(), [0; 4096]);
    while output.matches(PROMPT).count() < 2 {
        let length = socket.read(&mut buffer)?;
        ensure!(length > 0, "QEMU has exited: {output}");
        output += &String::from_utf8_lossy(&buffer[..length]);
    }
    Ok(output)
}

fn has_mark(c: &ManualCluster) -> bool {
    c.sh("getfattr -m - mnt/.volumes/v").is_ok_and(|names| names.contains("trusted.pstorage.migrating."))
}

fn migrate(
    c: &mut ManualCluster,
    from: &str,
    to: &str,
    meanwhile: impl FnOnce(&mut ManualCluster) -> Result<()>,
) -> Result<()> {
    start(c, to, &format!("-incoming unix:{to}.incoming"))?;
    monitor(c, from, "migrate_set_parameter max-bandwidth 1k")?;
    monitor(c, from, &format!("migrate -d unix:{to}.incoming"))?;
    wait_until("the mark", TIMEOUT, || has_mark(c))?;
    meanwhile(c)?;
    monitor(c, from, "migrate_set_parameter max-bandwidth 1G")?;
    wait_until("the guest", TIMEOUT, || monitor(c, to, "info status").is_ok_and(|status| status.contains("running")))?;
    Ok(())
}

#[test]
fn a_guest_gets_its_volume_only_if_the_gateway_at_the_source_has_survived() -> Result<()> {
    let mut c = cluster("vhost-migration", 1, 1, "1:1")?;
    c.mount("mnt")?;
    // The boot sector prints `!` on the debug port, and halts.
    c.sh(
        r"{ printf '\260\041\346\351\372\364'; head -c 504 /dev/zero; printf '\125\252'; } >disk; truncate -s 1M disk",
    )?;
    c.ok("volume import v disk")?;
    start(&mut c, "a", "-debugcon file:booted")?;
    wait_until("the boot", TIMEOUT, || c.sh("grep -q ! booted").is_ok())?;
    migrate(&mut c, "a", "b", |_| Ok(()))?;
    ensure!(!has_mark(&c));

    migrate(&mut c, "b", "c", |c| c.kill("b"))?;
    c.process("c")?.wait_for(REFUSAL, 0, TIMEOUT)?;

    // The guest continues at the source, and can migrate again.
    c.kill("qemu-c")?;
    c.start_gateway("b", "vhost-user v --socket b.sock")?;
    monitor(&c, "b", "cont")?;
    wait_until("the mark to go", TIMEOUT, || !has_mark(&c))?;
    migrate(&mut c, "b", "d", |_| Ok(()))?;
    ensure!(!has_mark(&c) && !c.process("b")?.output()?.contains(REFUSAL));
    Ok(())
}
