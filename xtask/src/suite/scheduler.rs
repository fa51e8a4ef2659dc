//! Decides when the next job starts.
//!
//! A test of a cluster waits for much of its time, but not predictably. A fixed number of them would either leave the CPUs idle, or
//! overload them until servers miss their heartbeats. So another one starts only while the running ones leave CPU time unused.

use super::jobs::Class;
use std::collections::VecDeque;

/// Another test starts while the tests use less than this share of the CPUs. Background jobs use the rest. A higher load makes each
/// test take longer, and its idle servers then use more CPU time.
const MAX_LOAD: f64 = 0.7;
/// Bounds the memory, and the load if all waiting tests wake up at once.
const MAX_JOBS_PER_CPU: usize = 5;

pub struct Scheduler<T> {
    cpus: usize,
    foreground: Queue<T>,
    background: Queue<T>,
    /// The last measurement found unused CPU time, and no job has been started for it yet.
    has_spare_cpu: bool,
}

struct Queue<T> {
    waiting: VecDeque<T>,
    running: usize,
}

impl<T> Queue<T> {
    fn start(&mut self) -> Option<T> {
        let job = self.waiting.pop_front()?;
        self.running += 1;
        Some(job)
    }
}

impl<T> Scheduler<T> {
    pub fn new(cpus: usize, mut jobs: Vec<T>, class: impl Fn(&T) -> Class) -> Scheduler<T> {
        jobs.sort_by_key(&class);
        let (background, foreground) = jobs.into_iter().partition(|job| class(job) == Class::Background);
        Scheduler {
            cpus,
            foreground: Queue { waiting: foreground, running: 0 },
            background: Queue { waiting: background, running: 0 },
            has_spare_cpu: false,
        }
    }

    /// Returns a job that may start now.
    pub fn start_next(&mut self) -> Option<T> {
        if self.background.running < self.cpus
            && let Some(job) = self.background.start()
        {
            return Some(job);
        }
        if self.foreground.running <= self.cpus {
            return self.foreground.start();
        }
        let may_start =
            std::mem::take(&mut self.has_spare_cpu) && self.foreground.running < self.cpus * MAX_JOBS_PER_CPU;
        if may_start { self.foreground.start() } else { None }
    }

    pub fn on_finished(&mut self, class: Class) {
        match class {
            Class::Background => self.background.running -= 1,
            Class::Cluster | Class::Ordinary => self.foreground.running -= 1,
        }
    }

    /// Takes the share of the CPUs, from 0 to 1, that the jobs in the foreground have recently used.
    pub fn on_load(&mut self, load: f64) {
        self.has_spare_cpu = load < MAX_LOAD;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started(scheduler: &mut Scheduler<Class>) -> Vec<Class> {
        std::iter::from_fn(|| scheduler.start_next()).collect()
    }

    #[test]
    fn a_busy_machine_still_finishes_every_job_with_clusters_first() {
        use Class::{Background, Cluster, Ordinary};
        let jobs = vec![Ordinary, Background, Background, Cluster, Cluster];
        let mut scheduler = Scheduler::new(1, jobs, |class| *class);
        scheduler.on_load(1.0);
        assert_eq!(started(&mut scheduler), [Background, Cluster, Cluster]);
        scheduler.on_finished(Cluster);
        assert_eq!(started(&mut scheduler), [Ordinary]);
        scheduler.on_finished(Background);
        assert_eq!(started(&mut scheduler), [Background]);
    }

    #[test]
    fn each_measurement_of_spare_cpu_time_starts_one_job_up_to_the_limit() {
        let mut scheduler = Scheduler::new(2, vec![Class::Cluster; 100], |class| *class);
        assert_eq!(started(&mut scheduler).len(), 3);
        for _ in 3..2 * MAX_JOBS_PER_CPU {
            scheduler.on_load(0.95);
            assert_eq!(started(&mut scheduler).len(), 0);
            scheduler.on_load(0.1);
            assert_eq!(started(&mut scheduler).len(), 1);
        }
        scheduler.on_load(0.1);
        assert_eq!(started(&mut scheduler).len(), 0);
    }
}
