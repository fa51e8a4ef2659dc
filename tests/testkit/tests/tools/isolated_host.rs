//! Tests that an isolated host has its own boot id and shared memory, and that a power cut resets both.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::forgetfs::{ForgetFs, Options};
use testkit::isolated_host::{BOOT_ID, Host};

const TIMEOUT: Duration = Duration::from_secs(20);

fn test_dir(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("host-{name}-{}", std::process::id()));
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir).unwrap();
    dir
}
fn host(name: &str, directory: &Path) -> Host {
    Host::new(name, Path::new(env!("CARGO_BIN_EXE_testkit")), &directory.join(name)).unwrap()
}
fn sh(script: &str) -> [OsString; 3] {
    ["sh", "-c", script].map(OsString::from)
}
/// Runs a script on a host and returns its output.
fn run_script(h: &mut Host, name: &str, script: &str) -> String {
    let p = h.start(name, &sh(script)).unwrap();
    let status = p.wait(TIMEOUT).unwrap();
    let output = p.output().unwrap();
    assert!(status.success(), "{output}");
    output.trim().to_string()
}

#[test]
fn boot_id_and_memory_belong_to_the_host() {
    let dir = test_dir("own");
    let (mut a, mut b) = (host("a", &dir), host("b", &dir));
    let real = fs::read_to_string(BOOT_ID).unwrap();
    let read = format!("cat {BOOT_ID}");
    let first = run_script(&mut a, "boot", &read);
    assert_eq!(first, a.boot_id());
    assert_eq!(first.len(), real.trim().len());
    assert_ne!(first, real.trim());
    assert_ne!(first, run_script(&mut b, "boot", &read));

    run_script(&mut a, "write", "echo hello > /dev/shm/note; test -d /tmp && ls -d /tmp > /dev/null");
    assert_eq!(run_script(&mut a, "read", "cat /dev/shm/note"), "hello", "shared memory must outlive the process");
    assert_eq!(run_script(&mut b, "read", "ls /dev/shm"), "", "another host must not see the file");
    assert!(!Path::new("/dev/shm/note").exists(), "the machine must not see the file");
    assert_eq!(fs::read_to_string(BOOT_ID).unwrap(), real);

    a.start("sleeper", &sh("sleep 1000")).unwrap();
    let pid = a.process("sleeper").unwrap().pid();
    a.power_cut().unwrap();
    assert!(!Path::new("/proc").join(pid.to_string()).exists(), "a power cut must kill all processes");
    assert_eq!(run_script(&mut a, "after", "ls /dev/shm"), "", "a power cut must empty the shared memory");
    let second = run_script(&mut a, "boot2", &read);
    assert_ne!(second, first);
    assert_eq!(second, a.boot_id());
    let shm = a.shm().to_path_buf();
    drop(a);
    assert!(!shm.exists());
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn killing_a_process_keeps_boot_id_and_shared_memory() {
    let dir = test_dir("kill");
    let mut h = host("h", &dir);
    let boot = h.boot_id().to_string();
    let p = h.start("daemon", &sh("echo $$ > /dev/shm/pid; echo up; sleep 1000")).unwrap();
    p.wait_for("up", 0, TIMEOUT).unwrap();
    let status = p.kill9().unwrap();
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(9));
    assert_eq!(run_script(&mut h, "again", &format!("cat {BOOT_ID}; wc -l < /dev/shm/pid")), format!("{boot}\n1"));
    let e = h.start("wrong", &["/no/such/program".into()]).unwrap().wait(TIMEOUT).unwrap();
    assert!(!e.success());
    assert!(h.process("wrong").unwrap().output().unwrap().contains("failed to start /no/such/program"));
    drop(h);
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn host_sees_forgetfs_and_does_not_keep_it_busy() {
    let dir = test_dir("disk");
    let (backing, mnt) = (dir.join("backing"), dir.join("mnt"));
    fs::create_dir_all(&backing).unwrap();
    fs::create_dir_all(&mnt).unwrap();
    let disk = ForgetFs::mount(&backing, &mnt, &Options { loss: testkit::forgetfs::Loss::All, ..Options::default() })
        .unwrap_or_else(|e| panic!("{e}"));
    let mut h = host("h", &dir);
    let file = mnt.join("file");
    let script = format!("echo kept > {0}; sync {0}; echo lost >> {0}; echo done; sleep 1000", file.display());
    h.start("writer", &sh(&script)).unwrap().wait_for("done", 0, TIMEOUT).unwrap();
    disk.power_cut().unwrap();
    h.power_cut().unwrap();
    disk.power_on();
    assert_eq!(run_script(&mut h, "reader", &format!("cat {}", file.display())), "kept");
    h.start("sleeper", &sh("echo up; sleep 1000")).unwrap().wait_for("up", 0, TIMEOUT).unwrap();
    drop(h);
    disk.unmount().unwrap();
    assert_eq!(fs::read(backing.join("file")).unwrap(), b"kept\n");
    fs::remove_dir_all(&dir).unwrap();
}
