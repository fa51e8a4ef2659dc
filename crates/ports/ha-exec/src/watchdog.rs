//! The host's watchdog timer, which resets it if the guard hangs, is killed, or cannot stop a resource.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const DEVICE: &str = "/dev/watchdog";
/// The inode number of the initial PID namespace. A manager in a container must not reset the machine.
const INITIAL_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
/// `_IOWR('W', 6, int)`.
const WDIOC_SETTIMEOUT: u32 = 0xC004_5706;
const FEED_INTERVAL: Duration = Duration::from_millis(200);

pub struct Watchdog {
    path: Option<PathBuf>,
    /// With the time at which it was last fed.
    armed: Option<(File, Instant)>,
}

/// The device to use unless the operator names one.
pub fn default_device() -> Option<PathBuf> {
    let is_host = std::fs::metadata("/proc/self/ns/pid").is_ok_and(|link| link.ino() == INITIAL_PID_NAMESPACE);
    (is_host && Path::new(DEVICE).exists()).then(|| DEVICE.into())
}

impl Watchdog {
    pub fn new(path: Option<PathBuf>) -> Watchdog {
        Watchdog { path, armed: None }
    }

    /// Starts the timer, unless it runs.
    pub fn arm(&mut self, seconds: u64) {
        let Some(path) = self.path.as_ref().filter(|_| self.armed.is_none()) else { return };
        match File::options().write(true).open(path) {
            Ok(device) => {
                let mut timeout = libc::c_int::try_from(seconds).unwrap_or(libc::c_int::MAX);
                // SAFETY: the request reads and writes one int, which outlives the call.
                #[allow(unsafe_code)]
                let result = unsafe { libc::ioctl(device.as_raw_fd(), WDIOC_SETTIMEOUT as _, &raw mut timeout) };
                match result {
                    0 => tracing::info!("using the watchdog `{}` with a timeout of {timeout} s", path.display()),
                    _ => tracing::warn!("the watchdog `{}` keeps its own timeout", path.display()),
                }
                self.armed = Some((device, Instant::now()));
            }
            Err(e) => {
                tracing::warn!("not using the watchdog `{}`: {e}", path.display());
                self.path = None;
            }
        }
    }

    pub fn feed(&mut self) {
        if let Some((device, fed)) = self.armed.as_mut().filter(|(_, fed)| fed.elapsed() >= FEED_INTERVAL) {
            // If this fails, the reset is what a failing guard should get.
            let _ = device.write_all(b".");
            *fed = Instant::now();
        }
    }

    /// Stops the timer. Merely closing the device leaves it running.
    pub fn disarm(&mut self) {
        if let Some((mut device, _)) = self.armed.take() {
            let _ = device.write_all(b"V");
        }
    }
}
