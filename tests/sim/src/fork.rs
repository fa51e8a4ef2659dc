//! Continues a run in a child process, so that several continuations of one state need no replay each.
#![allow(unsafe_code, reason = "the state of a run cannot be cloned")]

use crate::panics;

/// A child waits for ever for a lock of the standard library that another thread held at the fork.
const CHILD_SECONDS_MAX: u32 = 60;

/// Whether `check` returns true in a copy of this process. The caller sees none of its effects.
///
/// False also stands for a panic, and for a child that could not be started or took too long. A replay gives the reason.
pub fn passes_in_child(check: impl FnOnce() -> bool) -> bool {
    // SAFETY: A run shares no lock with other threads, apart from that of the allocator, which the C library releases in the child.
    let child = unsafe { libc::fork() };
    if child == 0 {
        // SAFETY: It only sets a timer.
        unsafe { libc::alarm(CHILD_SECONDS_MAX) };
        // Another thread may have held the lock of the standard error stream, so a panic must print nothing.
        std::panic::set_hook(Box::new(|_| ()));
        let has_passed = panics::catch(check).unwrap_or(false);
        // SAFETY: It ends the child without running the parent's exit handlers.
        unsafe { libc::_exit(i32::from(!has_passed)) }
    }
    let mut status = 0;
    // SAFETY: `status` is valid for a write.
    child > 0 && unsafe { libc::waitpid(child, &mut status, 0) } == child && status == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_result_returns_from_the_child() {
        let mut calls = 0;
        assert!(passes_in_child(|| {
            calls += 1;
            calls == 1
        }));
        assert_eq!(calls, 0);
        assert!(!passes_in_child(|| false));
        assert!(!passes_in_child(|| panic!("a violated invariant")));
    }
}
