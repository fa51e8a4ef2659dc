//! The state of the thread behind a request. The kernel reports that a signal has arrived, but not whether it is fatal.

/// Signals whose default action does not end the process.
const HARMLESS: [rustix::process::Signal; 8] = {
    use rustix::process::Signal as S;
    [S::CHILD, S::CONT, S::STOP, S::TSTP, S::TTIN, S::TTOU, S::URG, S::WINCH]
};

/// The thread that waits for a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    /// Thread id; 0 for the kernel's write-back and for threads outside the mount's PID namespace.
    pub pid: u32,
    /// The request comes from closing a descriptor, which an exiting process does without any signal.
    pub closes: bool,
}

impl Caller {
    /// True if the thread will never see the reply.
    pub fn is_dying(self) -> bool {
        read_status(self.pid).is_some_and(|status| self.is_dying_by(&status))
    }

    /// The thread's file system user id.
    pub fn uid(self) -> Option<u32> {
        fs_uid(&read_status(self.pid)?)
    }

    /// True if `gid` is the thread's file system group or one of its supplementary groups. False if it cannot be inspected.
    pub fn is_in_group(self, gid: u32) -> bool {
        read_status(self.pid).is_some_and(|status| has_group(&status, gid))
    }

    fn is_dying_by(self, status: &str) -> bool {
        let mask = |name| hex_field(status, name).unwrap_or(0);
        let bit = |signal: rustix::process::Signal| 1u128 << (signal.as_raw() - 1);
        let harmless = HARMLESS.into_iter().map(bit).sum::<u128>();
        let fatal = !(mask("SigBlk:") | mask("SigIgn:") | mask("SigCgt:") | harmless);
        // An exiting process gives up its memory before it closes its files. Kernel threads have none either, but only
        // they can ignore SIGKILL.
        let exiting = field(status, "VmSize:").is_none() && mask("SigIgn:") & bit(rustix::process::Signal::KILL) == 0;
        (mask("SigPnd:") | mask("ShdPnd:")) & fatal != 0 || (self.closes && exiting)
    }
}

/// Returns true if the thread `pid` runs as root with CAP_FSETID, which a restricted container lacks. `None` if it cannot be
/// inspected.
pub(crate) fn has_fsetid(pid: u32) -> Option<bool> {
    const CAP_FSETID: u128 = 1 << 4;
    let status = read_status(pid)?;
    Some(fs_uid(&status)? == 0 && hex_field(&status, "CapEff:")? & CAP_FSETID != 0)
}

fn fs_uid(status: &str) -> Option<u32> {
    field(status, "Uid:")?.split_whitespace().nth(3)?.parse().ok()
}

fn has_group(status: &str, gid: u32) -> bool {
    let own = field(status, "Gid:").and_then(|ids| ids.split_whitespace().nth(3));
    let supplementary = field(status, "Groups:").unwrap_or_default().split_whitespace();
    supplementary.chain(own).any(|id| id.parse() == Ok(gid))
}

/// Reads `status`, because `stat` takes a lock that execve holds while it waits for the mount to close its descriptors.
fn read_status(pid: u32) -> Option<String> {
    let bytes = (pid != 0).then(|| std::fs::read(format!("/proc/{pid}/status")))?.ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|l| l.strip_prefix(name))
}

fn hex_field(status: &str, name: &str) -> Option<u128> {
    u128::from_str_radix(field(status, name)?.trim(), 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_system_group_and_the_supplementary_groups_count() {
        let status = "Gid:\t1\t2\t3\t4\nGroups:\t20 30 \n";
        assert_eq!(Vec::from_iter((0..40).filter(|gid| has_group(status, *gid))), [4, 20, 30]);
    }

    #[test]
    fn only_fatal_signals_and_exit_count_as_dying() {
        let (writer, closer) = (Caller { pid: 1, closes: false }, Caller { pid: 1, closes: true });
        assert!(writer.is_dying_by("VmSize:\t8 kB\nSigPnd:\t0100\n"), "SIGKILL");
        assert!(writer.is_dying_by("VmSize:\t8 kB\nShdPnd:\t4000\n"), "SIGTERM without a handler");
        assert!(!writer.is_dying_by("VmSize:\t8 kB\nShdPnd:\t4000\nSigCgt:\t4000\n"), "with a handler");
        assert!(!writer.is_dying_by("VmSize:\t8 kB\nShdPnd:\t4000\nSigBlk:\t4000\n"), "blocked");
        assert!(closer.is_dying_by("SigIgn:\t0\n") && !writer.is_dying_by("SigIgn:\t0\n"), "exiting");
        assert!(!closer.is_dying_by("SigIgn:\tffffffffffffffff\n"), "a kernel thread");
        assert!(!Caller { pid: std::process::id(), closes: true }.is_dying());
    }
}
