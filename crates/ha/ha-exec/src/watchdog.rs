//! The host's watchdog timer, which resets it if the guard hangs, is killed, or cannot stop a resource.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const DEVICE: &str = "/dev/watchdog";
/// The major and minor number of that device.
const FIRST_DEVICE_ALIAS: (u32, u32) = (10, 130);
/// The inode number of the initial PID namespace. A manager in a container must not reset the machine.
const INITIAL_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
/// `_IOWR('W', 6, int)`.
const WDIOC_SETTIMEOUT: u32 = 0xC004_5706;
const FEED_INTERVAL: Duration = Duration::from_millis(200);

pub struct Watchdog {
    path: Option<PathBuf>,
    /// With the time at which it was last fed.
    armed: Option<(File, Instant)>,
    /// The timeout that was last asked for.
    seconds: u64,
}

/// The device to use unless the operator names one.
pub fn default_device() -> Option<PathBuf> {
    let is_host = std::fs::metadata("/proc/self/ns/pid").is_ok_and(|link| link.ino() == INITIAL_PID_NAMESPACE);
    (is_host && Path::new(DEVICE).exists()).then(|| DEVICE.into())
}

/// Opening starts the timer. One that cannot be stopped would reset the host whenever its manager pauses or exits.
fn open(path: &Path) -> std::io::Result<File> {
    let number = std::fs::metadata(path)?.rdev();
    let attributes = match (rustix::fs::major(number), rustix::fs::minor(number)) {
        FIRST_DEVICE_ALIAS => "/sys/class/watchdog/watchdog0".into(),
        (major, minor) => format!("/sys/dev/char/{major}:{minor}"),
    };
    if std::fs::read_to_string(format!("{attributes}/nowayout")).is_ok_and(|value| value.trim() == "1") {
        return Err(std::io::Error::other("it cannot be stopped; load its driver with nowayout=0"));
    }
    File::options().write(true).open(path)
}

impl Watchdog {
    pub fn new(path: Option<PathBuf>) -> Watchdog {
        Watchdog { path, armed: None, seconds: 0 }
    }

    /// Starts the timer, or changes its timeout.
    pub fn arm(&mut self, seconds: u64) {
        let Some(path) = &self.path else { return };
        if self.armed.is_none() {
            match open(path) {
                Ok(device) => (self.armed, self.seconds) = (Some((device, Instant::now())), 0),
                Err(e) => {
                    tracing::warn!("not using the watchdog `{}`: {e}", path.display());
                    self.path = None;
                    return;
                }
            }
        }
        if let Some((device, _)) =
            self.armed.as_ref().filter(|_| std::mem::replace(&mut self.seconds, seconds) != seconds)
        {
            let mut timeout = libc::c_int::try_from(seconds).unwrap_or(libc::c_int::MAX);
            // SAFETY: the request reads and writes one int, which outlives the call.
            #[allow(unsafe_code)]
            let result = unsafe { libc::ioctl(device.as_raw_fd(), WDIOC_SETTIMEOUT as _, &raw mut timeout) };
            match result {
                0 => tracing::info!("using the watchdog `{}` with a timeout of {timeout} s", path.display()),
                _ => tracing::warn!("the watchdog `{}` keeps its own timeout", path.display()),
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
