//! One process's view of the store.

use backup_target::{Directory, Error, ErrorKind, Object, RequestCounts, Target};
use fastrand::Rng;
use std::sync::{Arc, Mutex};

/// Gets the name of the object that the process is about to access.
pub type Interruption = Box<dyn FnOnce(&str) + Send>;

/// What happens to a process. The numbers count its requests.
#[derive(Default)]
pub struct Fate {
    /// From this request on, none arrives, not even to remove its lock.
    pub killed_at: Option<u32>,
    pub interruption: Option<(u32, Interruption)>,
    /// Chooses the requests that fail.
    pub faults: Option<Rng>,
    /// It then leaves no lock, and no record of the damage that it finds.
    pub is_read_only: bool,
}

#[derive(Clone, Copy, Default)]
pub struct Experience {
    pub requests: u32,
    pub was_interrupted: bool,
    /// It was killed, or a request has failed.
    pub has_failed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Refused,
    LostReply,
    /// An upload is said to exist, or a download has a wrong bit.
    Lie,
}

pub struct Process {
    store: Arc<Directory>,
    state: Mutex<(Fate, Experience)>,
}

impl Process {
    pub fn new(store: Arc<Directory>) -> Arc<Self> {
        Arc::new(Self { store, state: Mutex::default() })
    }

    pub fn set_fate(&self, fate: Fate) {
        *self.state.lock().unwrap() = (fate, Experience::default());
    }

    pub fn experience(&self) -> Experience {
        self.state.lock().unwrap().1
    }

    /// `action` learns whether it must lie.
    fn request<T>(&self, name: &str, action: impl FnOnce(bool) -> Result<T, Error>) -> Result<T, Error> {
        let (fate, experience) = &mut *self.state.lock().unwrap();
        let number = experience.requests;
        experience.requests += 1;
        if let Some((_, interrupt)) = fate.interruption.take_if(|(at, _)| *at == number) {
            experience.was_interrupted = true;
            interrupt(name);
        }
        let fault = match &mut fate.faults {
            _ if fate.killed_at.is_some_and(|at| at <= number) => Some(Fault::Refused),
            Some(rng) => rng.choice([Fault::Refused, Fault::LostReply, Fault::Lie]).filter(|_| rng.u8(..16) == 0),
            None => None,
        };
        experience.has_failed |= fault.is_some();
        let unavailable = ErrorKind::Unavailable("injected".into()).at(name);
        match fault {
            Some(Fault::Refused) => Err(unavailable),
            Some(Fault::LostReply) => action(false).and(Err(unavailable)),
            _ => action(fault.is_some()),
        }
    }

    fn check_writable(&self, name: &str) -> Result<(), Error> {
        if self.state.lock().unwrap().0.is_read_only { Err(ErrorKind::AccessDenied.at(name)) } else { Ok(()) }
    }

    fn download(&self, name: &str, read: impl FnOnce() -> Result<Vec<u8>, Error>) -> Result<Vec<u8>, Error> {
        self.request(name, |must_lie| {
            let mut data = read()?;
            if let Some(byte) = data.first_mut().filter(|_| must_lie) {
                *byte ^= 1;
            }
            Ok(data)
        })
    }
}

impl Target for Process {
    fn create(&self, name: &str, data: &[u8]) -> Result<(), Error> {
        self.check_writable(name)?;
        self.request(name, |must_lie| match must_lie {
            true => Err(ErrorKind::AlreadyExists.at(name)),
            false => self.store.create(name, data),
        })
    }

    fn read(&self, name: &str, limit: usize) -> Result<Vec<u8>, Error> {
        self.download(name, || self.store.read(name, limit))
    }

    fn read_range(&self, name: &str, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        self.download(name, || self.store.read_range(name, offset, length))
    }

    fn list(&self, directory: &str) -> Result<Vec<Object>, Error> {
        self.request(directory, |_| self.store.list(directory))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.check_writable(name)?;
        self.request(name, |_| self.store.delete(name))
    }

    fn request_counts(&self) -> RequestCounts {
        self.store.request_counts()
    }
}
