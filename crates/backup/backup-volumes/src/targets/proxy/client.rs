//! The dashboard's side: a target whose objects the scheduler reads and writes.

use super::messages::{self, Action, Open, Reply, Request};
use backup_target::{Error, ErrorKind, Object, RequestCounts, Target};
use serde::{Deserialize, Serialize};
use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A file server that hangs must not keep one of the dashboard's few slots forever.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

/// An object's name, its size, and its time if the scheduler has sent one.
#[derive(Deserialize, PartialEq, Debug)]
struct Listed(String, u64, #[serde(default)] Option<i64>);

pub struct Proxy {
    /// For errors.
    location: String,
    stream: Mutex<UnixStream>,
    counts: Mutex<RequestCounts>,
    lists_times: bool,
}

impl Proxy {
    /// Returns `None` if this process is root, or if no scheduler offers it a connection.
    pub fn open(cluster: &str, target: &str, location: &str) -> Result<Option<Proxy>, Error> {
        let path = super::socket_path(cluster).filter(|_| !nix::unistd::geteuid().is_root());
        let Some(stream) = path.and_then(|path| UnixStream::connect(path).ok()) else { return Ok(None) };
        let proxy = Proxy {
            location: location.into(),
            stream: Mutex::new(stream),
            counts: Mutex::default(),
            lists_times: false,
        };
        let reply =
            proxy.exchange(&Open { target: target.into() }, &[], OPEN_TIMEOUT).map_err(|kind| kind.at(location))?;
        Ok(Some(Proxy { lists_times: reply == messages::LISTS_TIMES, ..proxy }))
    }

    fn exchange(&self, request: &impl Serialize, data: &[u8], limit: Duration) -> Result<Vec<u8>, ErrorKind> {
        let stream = &mut *self.stream.lock().unwrap_or_else(PoisonError::into_inner);
        stream.set_read_timeout(Some(limit)).and_then(|()| stream.set_write_timeout(Some(limit)))?;
        match messages::send(stream, request, data).and_then(|()| messages::receive::<Reply>(stream)) {
            Ok((reply, data)) => Ok(reply.map(|()| data)?),
            Err(e) => {
                // A late reply must not pass for that of the next request.
                _ = stream.shutdown(Shutdown::Both);
                let detail = match e.kind() {
                    io::ErrorKind::WouldBlock => format!("within {} s", limit.as_secs()),
                    _ => format!("({e})"),
                };
                Err(ErrorKind::Io(io::Error::other(format!(
                    "this host's backup scheduler has not replied {detail}; check the directory's mount and the unit \
                     pstorage-backups, and try again"
                ))))
            }
        }
    }

    fn call(&self, name: &str, action: Action, data: &[u8]) -> Result<Vec<u8>, Error> {
        let result = self.exchange(&Request { name: name.into(), action }, data, REQUEST_TIMEOUT);
        result.map_err(|kind| kind.at(format!("{}/{name}", self.location)))
    }

    fn fetch(&self, name: &str, action: Action) -> Result<Vec<u8>, Error> {
        self.counts().reads += 1;
        self.call(name, action, &[]).inspect(|data| self.counts().bytes_read += data.len() as u64)
    }

    fn counts(&self) -> MutexGuard<'_, RequestCounts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Target for Proxy {
    fn create(&self, name: &str, data: &[u8]) -> Result<(), Error> {
        self.counts().writes += 1;
        self.call(name, Action::Create, data).map(|_| self.counts().bytes_written += data.len() as u64)
    }

    fn read(&self, name: &str, limit: usize) -> Result<Vec<u8>, Error> {
        self.fetch(name, Action::Read { limit })
    }

    fn read_range(&self, name: &str, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        self.fetch(name, Action::ReadRange { offset, length })
    }

    fn list(&self, directory: &str) -> Result<Vec<Object>, Error> {
        self.counts().listings += 1;
        let action = if self.lists_times { Action::ListWithTimes } else { Action::List };
        let all: Vec<Listed> = serde_json::from_slice(&self.call(directory, action, &[])?)
            .map_err(|e| ErrorKind::Io(e.into()).at(&self.location))?;
        let object = |Listed(name, size, time): Listed| {
            let modified = time.and_then(|time| jiff::Timestamp::from_millisecond(time).ok());
            Object { name, size, modified, is_archived: false }
        };
        Ok(all.into_iter().map(object).collect())
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.counts().deletions += 1;
        self.call(name, Action::Delete, &[]).map(drop)
    }

    fn remove_partial_uploads(&self) -> Result<(), Error> {
        self.call("", Action::RemovePartialUploads, &[]).map(drop)
    }

    fn request_counts(&self) -> RequestCounts {
        *self.counts()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_is_read_with_and_without_times() {
        let all: Vec<Listed> = serde_json::from_str(r#"[["a", 1], ["b", 2, 7]]"#).unwrap();
        assert_eq!(all, [Listed("a".into(), 1, None), Listed("b".into(), 2, Some(7))]);
    }
}
