//! Nonblocking TCP and Unix stream sockets.

use crate::Cutoff;
use crate::local_clients::Admission;
use rustix::io::Errno;
use rustix::net::{self, SendAncillaryBuffer, SendFlags, SocketFlags, sockopt};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A peer whose host has gone is noticed after `KEEP_IDLE + KEEP_COUNT * KEEP_INTERVAL`.
const KEEP_IDLE: Duration = Duration::from_secs(30);
const KEEP_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_COUNT: u32 = 6;
/// A Unix socket's buffer does not grow by itself. With the default, a reply of 1 MiB needs five wake-ups on each side. The
/// kernel doubles this value.
const UNIX_SEND_BUFFER: usize = 512 << 10;

/// A listening socket. Dropping it and all its clones removes a Unix socket's file.
#[derive(Debug)]
pub struct Listener {
    fd: OwnedFd,
    place: Arc<Place>,
    cutoff: Option<Arc<Cutoff>>,
}

#[derive(Debug)]
enum Place {
    Tcp(SocketAddr),
    Unix { path: PathBuf, inode: u64 },
}

impl Listener {
    pub fn tcp(address: SocketAddr) -> io::Result<Listener> {
        let listener = TcpListener::bind(address).map_err(|e| explain(e, &address.to_string()))?;
        listener.set_nonblocking(true)?;
        Ok(Listener { place: Place::Tcp(listener.local_addr()?).into(), fd: listener.into(), cutoff: None })
    }

    /// Listens at `path`. A socket that a dead process has left there is replaced, and any other file is kept.
    pub fn unix(path: &Path) -> io::Result<Listener> {
        let failed = |e| explain(e, &format!("`{}`", path.display()));
        match fs::symlink_metadata(path) {
            Ok(file) if !file.file_type().is_socket() => {
                return Err(failed(io::Error::other("the file exists and is not a socket; choose another path")));
            }
            Ok(_) if UnixStream::connect(path).is_err_and(|e| e.kind() == ErrorKind::ConnectionRefused) => {
                fs::remove_file(path).map_err(failed)?;
            }
            _ => {}
        }
        Listener::from_unix(UnixListener::bind(path).map_err(failed)?, path)
    }

    /// Adopts a socket that is listening at `path`.
    pub fn from_unix(listener: UnixListener, path: &Path) -> io::Result<Listener> {
        listener.set_nonblocking(true)?;
        let place = Place::Unix { path: path.to_owned(), inode: fs::symlink_metadata(path)?.ino() };
        Ok(Listener { fd: listener.into(), place: place.into(), cutoff: None })
    }

    /// Closes the connections of the clients that `cutoff` refuses, instead of returning them.
    pub fn with_cutoff(self, cutoff: Option<Arc<Cutoff>>) -> Listener {
        Listener { cutoff, ..self }
    }

    pub fn try_clone(&self) -> io::Result<Listener> {
        Ok(Listener { fd: self.fd.try_clone()?, place: self.place.clone(), cutoff: self.cutoff.clone() })
    }

    /// The address of a TCP listener, with the actual port.
    pub fn address(&self) -> Option<SocketAddr> {
        match *self.place {
            Place::Tcp(address) => Some(address),
            Place::Unix { .. } => None,
        }
    }

    /// Returns the next pending connection. After an error such as too many open files the listener stays readable, so the
    /// caller should stop watching it for a while.
    pub fn accept(&self) -> io::Result<Option<Stream>> {
        let (fd, peer) = match net::acceptfrom_with(&self.fd, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC) {
            Ok(accepted) => accepted,
            Err(Errno::AGAIN | Errno::INTR | Errno::CONNABORTED) => return Ok(None),
            Err(e) => return Err(e.into()),
        };
        let peer = peer.and_then(|address| address.try_into().ok());
        if peer.is_some() {
            sockopt::set_tcp_nodelay(&fd, true)?;
            sockopt::set_socket_keepalive(&fd, true)?;
            sockopt::set_tcp_keepidle(&fd, KEEP_IDLE)?;
            sockopt::set_tcp_keepintvl(&fd, KEEP_INTERVAL)?;
            sockopt::set_tcp_keepcnt(&fd, KEEP_COUNT)?;
        } else if sockopt::set_socket_send_buffer_size_force(&fd, UNIX_SEND_BUFFER).is_err() {
            // Without `CAP_NET_ADMIN`, the kernel applies the limit `net.core.wmem_max`.
            sockopt::set_socket_send_buffer_size(&fd, UNIX_SEND_BUFFER)?;
        }
        let stream = Stream { fd, peer, only_volumes: None };
        Ok(match self.cutoff.as_ref().map_or(Admission::All, |cutoff| cutoff.decide(&stream)) {
            Admission::All => Some(stream),
            Admission::Only(volumes) => Some(Stream { only_volumes: Some(volumes), ..stream }),
            Admission::Refused => None,
        })
    }
}

fn explain(error: io::Error, place: &str) -> io::Error {
    let hint = match error.kind() {
        ErrorKind::AddrInUse => "; another process is listening there: stop it or choose another address",
        ErrorKind::AddrNotAvailable => "; no interface of this host has that address",
        ErrorKind::NotFound => "; create its directory first",
        ErrorKind::InvalidInput => "; the path of a socket may have at most 107 bytes",
        _ => "",
    };
    io::Error::new(error.kind(), format!("cannot listen on {place}: {error}{hint}"))
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // A successor may already have put its own socket there.
        if let Place::Unix { path, inode } = &*self
            && fs::symlink_metadata(path).is_ok_and(|file| file.ino() == *inode)
        {
            let _ = fs::remove_file(path);
        }
    }
}

/// A connection. Writing to one that the peer has closed raises no SIGPIPE.
#[derive(Debug)]
pub struct Stream {
    fd: OwnedFd,
    peer: Option<SocketAddr>,
    only_volumes: Option<BTreeSet<String>>,
}

impl Stream {
    /// Returns the volumes to which a client from before a fence is limited.
    pub fn only_volumes(&self) -> Option<&BTreeSet<String>> {
        self.only_volumes.as_ref()
    }

    /// Adopts one end of a socket pair.
    pub fn from_unix(stream: UnixStream) -> io::Result<Stream> {
        stream.set_nonblocking(true)?;
        Ok(Stream { fd: stream.into(), peer: None, only_volumes: None })
    }

    /// The remote address of a TCP connection.
    pub fn peer(&self) -> Option<SocketAddr> {
        self.peer
    }

    /// The local address of a TCP connection.
    pub fn local(&self) -> Option<SocketAddr> {
        net::getsockname(&self.fd).ok()?.try_into().ok()
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::io::read(&self.fd, buffer)?)
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(net::send(&self.fd, bytes, SendFlags::NOSIGNAL)?)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        Ok(net::sendmsg(&self.fd, slices, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
