//! A libvirt guest under HA. It is only a boot sector, `guest.s`, so that emulating it costs almost nothing.

use super::hosts::Host;
use anyhow::{Result, bail, ensure};
use std::path::Path;
use testkit::tools::run_in;

/// Starts the guest with `virsh` and then hands it to the HA manager, as the guide describes.
pub fn create(host: &Host) -> Result<()> {
    host.write("opt/guest.s", include_str!("guest.s"))?;
    host.write("opt/guest.xml", include_str!("guest.xml"))?;
    let build =
        "as --32 -o guest.o guest.s; ld -m elf_i386 -Ttext=0x7c00 -e 0x7c00 --oformat binary -o guest.raw guest.o
        truncate -s 1G guest.raw";
    run_in(&host.file("opt"), "sh", ["-ec", build])?;
    host.run_ok("pstorage volume import vm1 /opt/guest.raw; virsh create /opt/guest.xml")?;
    // The guest ignores its power button.
    host.run_ok("pstorage ha add-vm /opt/guest.xml --shutdown-timeout 5s").map(drop)
}

/// What the guest has reported on its console, on all hosts together.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Progress {
    pub boots: u64,
    pub writes: u64,
}

impl Progress {
    pub fn read(console: &Path) -> Result<Progress> {
        Progress::parse(&String::from_utf8_lossy(&std::fs::read(console).unwrap_or_default()))
    }

    /// Fails if the guest has seen a disk error, has lost a write, or has run twice.
    fn parse(console: &str) -> Result<Progress> {
        let (mut progress, mut counter) = (Progress::default(), 0);
        for line in console.lines() {
            // A power cut can leave the start of a line, which the next one then follows.
            let Some((kind, digits)) = line.rfind(['B', 'W', 'E']).map(|start| line[start..].split_at(1)) else {
                continue;
            };
            let (8, Ok(value)) = (digits.len(), u32::from_str_radix(digits, 16)) else { continue };
            match kind {
                "B" => {
                    ensure!(value >= counter, "the guest has written {counter}, but has read {value} at its next boot");
                    progress.boots += 1;
                }
                "W" => {
                    ensure!(value > counter, "the guest has written {value} after {counter}, so it runs twice");
                    progress.writes += 1;
                }
                _ => bail!("the guest has got a disk error at write {value}"),
            }
            counter = value;
        }
        Ok(progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_writes_disk_errors_and_second_instances_are_detected() {
        let start = "B00000000\nW00000001\nW00000002\n";
        let parse = |rest: &str| Progress::parse(&format!("{start}{rest}"));
        assert_eq!(parse("W000B00000003\nW00000004\nW0").unwrap(), Progress { boots: 2, writes: 3 });
        for rest in ["B00000001\n", "E00000003\n", "W00000002\n"] {
            assert!(parse(rest).is_err(), "{rest}");
        }
    }
}
