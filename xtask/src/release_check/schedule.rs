//! Runs soak tests side by side where their [`Demand`] allows it.

use crate::soak::{Demand, Soak};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of light tests that run at once.
const LIGHT_TESTS: usize = 3;
/// The number of heavy tests that run at once. More would starve the servers on two CPUs until they declare each other dead.
const HEAVY_TESTS: usize = 2;

/// Calls `run_one` for each test, in the given order within each kind of demand. Starts no further test after an error.
pub fn run(soaks: &[Soak], run_one: impl Fn(&Soak) -> Result<(), String> + Sync) -> Result<(), String> {
    let error = OnceLock::new();
    let work = |demand: Demand, next: &AtomicUsize| {
        let queue = Vec::from_iter(soaks.iter().filter(|soak| soak.demand == demand));
        while error.get().is_none()
            && let Some(soak) = queue.get(next.fetch_add(1, Ordering::Relaxed))
        {
            _ = run_one(soak).map_err(|message| error.set(message));
        }
    };
    let next_light = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..LIGHT_TESTS {
            scope.spawn(|| work(Demand::Light, &next_light));
        }
        work(Demand::SpareTime, &AtomicUsize::new(0));
    });
    let next_heavy = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..HEAVY_TESTS {
            scope.spawn(|| work(Demand::Heavy, &next_heavy));
        }
    });
    work(Demand::WholeMachine, &AtomicUsize::new(0));
    error.into_inner().map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    #[test]
    fn each_test_runs_once_and_one_that_needs_the_machine_runs_alone() {
        let (soaks, events) = (crate::soak::all(), Mutex::new(Vec::new()));
        let run_one = |soak: &Soak| {
            events.lock().unwrap().push((*soak, true));
            std::thread::yield_now();
            events.lock().unwrap().push((*soak, false));
            Ok(())
        };
        run(&soaks, run_one).unwrap();
        let (mut running, mut finished) = (Vec::new(), Vec::new());
        for (soak, is_start) in events.into_inner().unwrap() {
            if is_start {
                running.push(soak);
            } else {
                running.retain(|other| other.name != soak.name);
                finished.push(soak.name);
            }
            assert!(running.len() == 1 || running.iter().all(|soak| soak.demand != Demand::WholeMachine));
            assert!(running.iter().filter(|soak| soak.demand == Demand::Light).count() <= LIGHT_TESTS);
            assert!(running.iter().filter(|soak| soak.demand == Demand::Heavy).count() <= HEAVY_TESTS);
        }
        assert!(finished.len() == soaks.len() && soaks.iter().all(|soak| finished.contains(&soak.name)));
    }

    #[test]
    fn heavy_tests_run_side_by_side() {
        let heavy = crate::soak::all().into_iter().filter(|soak| soak.demand == Demand::Heavy);
        let started = Mutex::new(0);
        let changed = std::sync::Condvar::new();
        let wait_for_the_others = |_: &Soak| {
            let mut count = started.lock().unwrap();
            *count += 1;
            changed.notify_all();
            let hang = std::time::Duration::from_secs(300);
            let waited = changed.wait_timeout_while(count, hang, |count| *count < HEAVY_TESTS).unwrap().1;
            if waited.timed_out() { Err("no other test has started".into()) } else { Ok(()) }
        };
        run(&Vec::from_iter(heavy.take(HEAVY_TESTS)), wait_for_the_others).unwrap();
    }

    #[test]
    fn an_error_ends_the_run() {
        let started = AtomicUsize::new(0);
        let fail = |_: &Soak| Err(format!("error {}", started.fetch_add(1, Ordering::Relaxed)));
        assert!(run(&crate::soak::all(), fail).unwrap_err().starts_with("error"));
        assert!(started.into_inner() <= LIGHT_TESTS + 1);
    }
}
