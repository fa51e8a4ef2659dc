//! Stores a password that a user changes in the cluster, before Samba tells the user that it has changed.
//!
//! Samba runs [`run_hook`] twice for a change. As the `check password script`, it gets the exact password, but Samba also runs
//! that script to merely validate one. As the `passwd program`, it runs only once the user has proved the old password, but the
//! chat with that program would garble quotes and backslashes. The first call therefore proposes a hash, and the second one from
//! the same process of Samba commits it. Both reach the share's process through a socket that only root can use.

use crate::{Server, nt_hash, store};
use anyhow::{Context, Result, bail, ensure};
use session::cluster::ClusterSpec;
use session::link::with_link;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use wire::file_shares::ShareOp;

const SOCKET: &str = "/run/pstorage-share/private/passwords.socket";
/// Samba's `passwd chat` waits for this word.
const STORED: &str = "stored";
/// The fewest characters in a password that a user chooses.
const LENGTH_MIN: usize = 8;
const INPUT_MAX: u64 = 4096;
/// The most proposals that are remembered, and the most requests that are handled at once.
const REQUESTS_MAX: usize = 32;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

type Hash = [u8; 16];

/// Without `user`, proposes the password on standard input. With it, commits the proposal of Samba's `process`.
pub fn run_hook(process: u32, user: Option<&str>) -> Result<()> {
    let request = match user {
        Some(user) => format!("commit {process} {user}\n"),
        None => {
            let password = io::read_to_string(io::stdin().take(INPUT_MAX))?;
            ensure!(password.chars().count() >= LENGTH_MIN, "a password needs {LENGTH_MIN} characters");
            format!("propose {process} {:x}\n", u128::from_be_bytes(nt_hash(&password)))
        }
    };
    let mut stream = UnixStream::connect(SOCKET).context("only the Samba of a share can run this command")?;
    stream.write_all(request.as_bytes())?;
    ensure!(io::read_to_string(stream)? == STORED, "the password was refused");
    if user.is_some() {
        println!("{STORED}");
    }
    Ok(())
}

struct Change {
    hash: Hash,
    is_stored: bool,
}

#[derive(Default)]
struct State {
    /// The hashes in the definition that this process has last read, by user.
    defined: BTreeMap<String, Hash>,
    /// By Samba's process id, oldest first.
    proposals: VecDeque<(u32, Hash)>,
    /// Each user's own changes that have yet to show in that definition, oldest first.
    changes: BTreeMap<String, Vec<Change>>,
}

impl State {
    fn current(&self, user: &str) -> Option<Hash> {
        let stored = self.changes.get(user).into_iter().flatten().rfind(|change| change.is_stored);
        stored.map(|change| change.hash).or(self.defined.get(user).copied())
    }

    fn end_change(&mut self, user: &str, hash: Hash, is_stored: bool) {
        let Some(changes) = self.changes.get_mut(user) else { return };
        changes.iter_mut().filter(|change| change.hash == hash).for_each(|change| change.is_stored |= is_stored);
        changes.retain(|change| change.is_stored || change.hash != hash);
    }

    fn update(&mut self, defined: BTreeMap<String, Hash>) -> Vec<String> {
        let mut own = Vec::new();
        self.changes.retain(|user, changes| {
            let now = defined.get(user);
            if now != self.defined.get(user) {
                // An administrator's change ends the user's own.
                let Some(index) = changes.iter().rposition(|change| Some(&change.hash) == now) else { return false };
                changes.drain(..=index);
                own.push(user.clone());
            }
            !changes.is_empty()
        });
        self.defined = defined;
        own
    }
}

struct Shared {
    at: ClusterSpec,
    share: String,
    state: Mutex<State>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn handle(&self, mut stream: UnixStream) -> Result<()> {
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        let mut line = String::new();
        BufReader::new((&stream).take(INPUT_MAX)).read_line(&mut line)?;
        match Vec::from_iter(line.split_whitespace())[..] {
            ["propose", process, hash] => self.propose(process.parse()?, u128::from_str_radix(hash, 16)?.to_be_bytes()),
            ["commit", process, user] => self.commit(process.parse()?, user)?,
            _ => bail!("the request is invalid"),
        }
        Ok(stream.write_all(STORED.as_bytes())?)
    }

    fn propose(&self, process: u32, hash: Hash) {
        let proposals = &mut self.state().proposals;
        proposals.retain(|(other, _)| *other != process);
        if proposals.len() >= REQUESTS_MAX {
            proposals.pop_front();
        }
        proposals.push_back((process, hash));
    }

    fn commit(&self, process: u32, user: &str) -> Result<()> {
        let mut state = self.state();
        let index = state.proposals.iter().position(|(other, _)| *other == process);
        let (_, new) = index.and_then(|index| state.proposals.remove(index)).context("no password was proposed")?;
        let old = state.current(user).context("the user has been removed")?;
        if new == old {
            return Ok(());
        }
        state.changes.entry(user.into()).or_default().push(Change { hash: new, is_stored: false });
        drop(state);
        let result = self.store(user, old, new);
        self.state().end_change(user, new, result.is_ok());
        result
    }

    fn store(&self, name: &str, old: Hash, new: Hash) -> Result<()> {
        with_link(&self.at, |link| {
            // An error must not skip the end of the session, which releases the lock.
            Ok(store::lock(link).and_then(|()| {
                let (ino, mut share) = store::get(link, &self.share)?;
                let Server::Smb(smb) = &mut share.server else { bail!("the share's protocol has changed") };
                // The user has proved the old password, which must not undo an administrator's reset.
                let user = smb.users.get_mut(name).filter(|user| user.nt_hash == old);
                user.context("an administrator has just changed the user")?.nt_hash = new;
                store::write(link, ino, &share)?;
                let change = format!("user {name} has chosen a new password");
                let _ = link.meta(ShareOp::Report { name: share.name, change }.into());
                Ok(())
            }))
        })?
    }
}

/// Receives the requests of [`run_hook`].
pub struct PasswordChanges {
    listener: UnixListener,
    /// Each request in progress has a reference.
    shared: Arc<Shared>,
}

impl PasswordChanges {
    pub fn listen(at: &ClusterSpec, share: &str) -> io::Result<PasswordChanges> {
        let listener = UnixListener::bind(SOCKET)?;
        listener.set_nonblocking(true)?;
        let shared = Shared { at: at.clone(), share: share.into(), state: Mutex::default() };
        Ok(PasswordChanges { listener, shared: Arc::new(shared) })
    }

    /// Hands each new request to a thread, because it waits for the cluster.
    pub fn poll(&self) {
        while Arc::strong_count(&self.shared) <= REQUESTS_MAX
            && let Ok((stream, _)) = self.listener.accept()
        {
            let shared = self.shared.clone();
            let warn = |e: anyhow::Error| tracing::warn!("cannot change the password of a user: {e:#}");
            let _ =
                std::thread::Builder::new().name("password".into()).spawn(move || shared.handle(stream).map_err(warn));
        }
    }

    /// Returns a user's hash in the cluster, which may be newer than the one in the definition.
    pub fn current(&self, user: &str) -> Option<Hash> {
        self.shared.state().current(user)
    }

    /// Records the hashes of a new definition. Returns the users who have chosen theirs themselves.
    pub fn update(&self, hashes: BTreeMap<String, Hash>) -> Vec<String> {
        self.shared.state().update(hashes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(hash: u8) -> BTreeMap<String, Hash> {
        [("ann".into(), [hash; 16])].into()
    }

    #[test]
    fn a_late_definition_does_not_undo_a_users_change_but_a_reset_does() {
        let mut state = State { defined: definition(1), ..State::default() };
        for (hash, is_stored) in [(2, true), (3, true), (4, false)] {
            state.changes.entry("ann".into()).or_default().push(Change { hash: [hash; 16], is_stored: false });
            assert_ne!(state.current("ann"), Some([hash; 16]));
            state.end_change("ann", [hash; 16], is_stored);
        }
        assert_eq!(state.update(definition(2)), ["ann"]);
        assert_eq!(state.current("ann"), Some([3; 16]));
        assert!(state.update(definition(4)).is_empty());
        assert_eq!(state.current("ann"), Some([4; 16]));
    }
}
