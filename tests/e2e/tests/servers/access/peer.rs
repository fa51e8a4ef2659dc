//! A connection on which a test sends any message with any key.

use crate::fixture::TIMEOUT;
use crate::security::NAME;
use net::{BlockingConnection, ConnectionError};
use std::io::ErrorKind;
use std::net::SocketAddr;
use trust::{Key, TrustManager};
use types::{Incarnation, NodeId};
use wire::Msg;
use wire::hello::Hello;

pub struct Peer {
    line: BlockingConnection,
    pub me: Incarnation,
}

pub fn new_client(key: &Key) -> Incarnation {
    trust::admission::client_id(&key.facts.host, Incarnation(host::random::nonzero_u64().unwrap()))
}

impl Peer {
    pub fn connect(address: SocketAddr, key: &Key, me: Incarnation) -> Peer {
        let trust = TrustManager::new(key.clone(), Box::new(|_: &Key| {})).unwrap();
        let mut line = BlockingConnection::open(address, TIMEOUT, Some(&trust)).unwrap();
        let hello = Hello::new(key.facts.cluster, NAME, NodeId::Client(me), me);
        line.send(&Msg::Hello(Box::new(Hello { security: wire::hello::Security::Sealed, ..hello }))).unwrap();
        Peer { line, me }
    }

    /// Waits for the connection to end. Returns false on a timeout.
    pub fn is_closed_by_server(&mut self) -> bool {
        let error = std::iter::repeat_with(|| self.line.receive()).find_map(Result::err);
        !matches!(error, Some(ConnectionError::Io(e)) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut))
    }

    /// Returns the first reply that `parse` accepts, or `None` if the server closes the connection.
    pub fn call<T>(&mut self, messages: &[Msg], parse: impl Fn(Msg) -> Option<T>) -> Option<T> {
        messages.iter().try_for_each(|message| self.line.send(message)).ok()?;
        loop {
            if let Some(reply) = parse(self.line.receive().ok()?) {
                return Some(reply);
            }
        }
    }
}
