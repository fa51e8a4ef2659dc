//! `auth-node`: lets this host into a cluster with a password, changes the password, shuts hosts out.

use crate::cluster::{At, client_address, parse_bootstrap};
use crate::link::Link;
use crate::make::host_name;
use crate::probe::Asker;
use crate::{find, keys, known};
use anyhow::{Context, Result, anyhow, bail};
use net::{Line, LineError};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::io::{BufRead, IsTerminal, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use trust::change;
use trust::enrol::{EnrolError, enrol};
use trust::password::{PASSWORD_MAX, PasswordError, Record};
use trust::{Authority, Key, Role};
use types::{Incarnation, NodeId};
use wire::Msg;
use wire::hello::{Hello, Security};
use wire::names::{MetaError, MetaOp};
use wire::trust::{Secret, Why};

/// A server that answers does so within this.
const PATIENCE: Duration = Duration::from_secs(10);
/// Between two rounds to metadata servers that cannot give keys yet.
const AGAIN: Duration = Duration::from_millis(200);
/// For a change of the password, and for this host's new key after it: a change of the leader takes a few seconds.
const CHANGE: Duration = Duration::from_secs(30);

/// Let this host into a cluster with a password; change the password; shut a host out.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl -b 10.0.0.1 auth-node          once on each host: asks for the password
  pstorage -c mycl auth-node -P < FILE            reads it from standard input
  pstorage -c mycl auth-node --client-only        this host mounts, and runs no servers
  pstorage -c mycl auth-node --change-password    connected hosts get new keys, all old ones are worth nothing
  pstorage -c mycl auth-node --revoke lost-host   by its name; only the password lets it in again

The key is written to /etc/pstorage/clusters/NAME/auth_digest.key. Every service of the host uses it; none asks for the password
again. Who reads it is this host: revoke the host when that may have happened, and then change the password.")]
pub struct AuthNode {
    /// Read the password from standard input, one line.
    #[arg(short = 'P', long = "password-stdin")]
    stdin: bool,
    /// Ask for a key that can mount and nothing else.
    #[arg(long, conflicts_with_all = ["change_password", "revoke"])]
    client_only: bool,
    /// What the cluster calls this host; its own name unless given.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["change_password", "revoke"])]
    host: Option<String>,
    /// Set another password.
    #[arg(long, conflicts_with = "revoke")]
    change_password: bool,
    /// Shut out the host of this name.
    #[arg(long, value_name = "HOST")]
    revoke: Option<String>,
}

pub fn auth_node(at: &At, a: &AuthNode) -> Result<()> {
    let name = at.name()?;
    match &a.revoke {
        Some(host) => revoke(at, name, host),
        None if a.change_password => change(at, name, a.stdin),
        None => let_in(at, name, a),
    }
}

/// Asks for a password on the terminal without showing it, twice for a new one; or reads a line of standard input.
pub fn ask(stdin: bool, what: &str, new: bool) -> Result<Vec<u8>> {
    let password = if stdin {
        line()?
    } else {
        let first = hidden(&format!("{what}: "))?;
        if new && hidden(&format!("{what}, again: "))? != first {
            bail!("the two passwords differ; nothing was changed");
        }
        first
    };
    trust::password::check(&password)?;
    Ok(password)
}
fn line() -> Result<Vec<u8>> {
    let mut bytes = vec![];
    // One more than is allowed, so that a longer one is refused and not cut; and the end of the line.
    std::io::stdin().lock().take(PASSWORD_MAX as u64 + 3).read_until(b'\n', &mut bytes).context("standard input")?;
    while bytes.last().is_some_and(|b| matches!(b, b'\n' | b'\r')) {
        bytes.pop();
    }
    Ok(bytes)
}
fn hidden(what: &str) -> Result<Vec<u8>> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        bail!("there is no terminal to ask for the password: give it on standard input, with -P");
    }
    let before = tcgetattr(&stdin)?;
    let mut quiet = before.clone();
    quiet.local_modes -= LocalModes::ECHO;
    quiet.local_modes |= LocalModes::ECHONL;
    // First: whoever answers at once would be seen, and not heard.
    tcsetattr(&stdin, OptionalActions::Flush, &quiet)?;
    eprint!("{what}");
    std::io::stderr().flush()?;
    let read = line();
    tcsetattr(&stdin, OptionalActions::Now, &before)?;
    read
}

/// A metadata server that is asked without a key.
struct Door {
    line: Line,
    hello: Hello,
}
enum Closed {
    /// Another one may do.
    Next(String),
    /// It runs, and cannot give keys yet.
    Yet(String),
    /// None will.
    For(anyhow::Error),
}
fn knock(name: &str, at: SocketAddr) -> Result<Door, Closed> {
    let next = |e: LineError| Closed::Next(format!("{at}: {e}"));
    let mut line = Line::open(client_address(at), PATIENCE, None).map_err(next)?;
    let me = Incarnation(host::random::nonzero_u64().map_err(|e| Closed::For(e.into()))?);
    let mine = Hello::new(types::ClusterId::NONE, name, NodeId::Client(me), me);
    line.send(&Msg::Hello(Box::new(mine))).map_err(next)?;
    match line.receive().map_err(next)? {
        Msg::Hello(h) if h.name != name => Err(Closed::For(anyhow!(
            "at {at} runs cluster `{}`, not `{name}`; name that one, or another address",
            h.name
        ))),
        Msg::Hello(h) if h.security != Security::Sealed => {
            Err(Closed::For(anyhow!("cluster `{name}` has no password: its servers let everybody in who reaches them")))
        }
        Msg::Hello(hello) => Ok(Door { line, hello: *hello }),
        _ => Err(Closed::Next(format!("{at}: answers something else than it should"))),
    }
}

/// Whoever asks for a key, from one metadata server after the other.
struct Newcomer<'a> {
    name: &'a str,
    host: String,
    role: Role,
    stdin: bool,
    /// What was typed.
    password: Option<Vec<u8>>,
}
impl Newcomer<'_> {
    /// Asks this server for a key; and people for the password, once there is a server that wants it.
    fn asks(&mut self, address: SocketAddr) -> Result<Key, Closed> {
        let first = knock(self.name, address)?;
        let (mut door, password) = match &self.password {
            Some(p) => (first, p),
            None => {
                let typed =
                    ask(self.stdin, &format!("Password of cluster {}", self.name), false).map_err(Closed::For)?;
                // Whoever typed may have taken longer than a stranger may stand at the door.
                let door = if self.stdin { first } else { knock(self.name, address)? };
                (door, &*self.password.insert(typed))
            }
        };
        let key = enrol(door.hello.cluster, password, &self.host, self.role, |m| -> Result<_, anyhow::Error> {
            door.line.send(&Msg::Trust(m))?;
            match door.line.receive()? {
                Msg::Trust(m) => Ok(m),
                _ => Err(EnrolError::Unexpected.into()),
            }
        });
        let next = |why: &dyn std::fmt::Display| Closed::Next(format!("{address}: {why:#}"));
        match key {
            Ok(key) if key.has_expired(keys::wall()) => Err(next(
                &"by this host's clock the key that it gives has ended already: one of the two clocks is wrong",
            )),
            Ok(key) => Ok(key),
            Err(e) => Err(match e.downcast_ref::<EnrolError>() {
                Some(EnrolError::Refused(Why::NotHere)) => Closed::Yet(format!("{address}: {e}")),
                Some(EnrolError::Password(PasswordError::Wrong) | EnrolError::Refused(Why::Password)) => {
                    Closed::For(anyhow::anyhow!(
                        "host {} is not let into cluster `{}`: {e}; try again, or set another one with `auth-node --change-password` on a host \
                     that has a key",
                        self.host,
                        self.name
                    ))
                }
                Some(_) => {
                    Closed::For(e.context(format!("host {} is not let into cluster `{}`", self.host, self.name)))
                }
                None => next(&e),
            }),
        }
    }
    /// Asks these servers, again while one of them has just been started.
    fn goes_round(&mut self, addresses: &[SocketAddr]) -> Result<Key> {
        let mut until = None;
        loop {
            let (mut closed, mut yet) = (vec![], false);
            for address in addresses {
                match self.asks(*address) {
                    Ok(key) => return Ok(key),
                    Err(Closed::For(e)) => return Err(e),
                    Err(Closed::Next(why)) => closed.push(why),
                    Err(Closed::Yet(why)) => {
                        yet = true;
                        closed.push(why);
                    }
                }
            }
            if !yet || Instant::now() > *until.get_or_insert_with(|| Instant::now() + PATIENCE) {
                bail!(
                    "no metadata server of cluster `{}` gives a key ({}); is one running, and is this its address?",
                    self.name,
                    closed.join("; ")
                );
            }
            std::thread::sleep(AGAIN);
        }
    }
}

fn let_in(at: &At, name: &str, a: &AuthNode) -> Result<()> {
    let role = if a.client_only { Role::Client } else { Role::Server };
    if a.client_only && keys::find(name).is_ok_and(|k| k.is_some_and(|k| k.facts.role == Role::Server)) {
        bail!(
            "this host has a key for servers, and those that run here would be refused with one for clients only. If there are \
             none, remove `{}` first",
            keys::place(name)?.display()
        );
    }
    // Who has a key already may have an old one.
    let me = Incarnation(host::random::nonzero_u64()?);
    let asked = find::find(at, Asker::without_key(me), PATIENCE)?.asked;
    let others = match at.bootstrap[..] {
        [] => find::written_down(name, &at.ways, []),
        _ => parse_bootstrap(&at.bootstrap)?,
    };
    let addresses: Vec<_> = std::iter::once(asked).chain(others.into_iter().filter(|o| *o != asked)).collect();
    let host = a.host.clone().unwrap_or_else(host_name);
    let mut newcomer = Newcomer { name, host, role, stdin: a.stdin, password: None };
    let key = newcomer.goes_round(&addresses)?;
    let path = keys::write(name, &key)?;
    // Whoever said where it is need not say so again.
    if let Ok(group) = find::find(at, Asker::with_key(me), PATIENCE) {
        known::remember(name, group.cluster, &group.mds);
    }
    let (host, may) = (newcomer.host, if a.client_only { "mount" } else { "run servers and mount" });
    println!("Host {host} may {may} in cluster `{name}`. Its key is in {}: keep it secret.", path.display());
    Ok(())
}

fn change(at: &At, name: &str, stdin: bool) -> Result<()> {
    let mut link = Link::open(at, PATIENCE)?;
    let Some(before) = link.key().cloned() else {
        bail!(
            "cluster `{name}` was made without a password and cannot get one: make another cluster with `make-mds -I -p`"
        );
    };
    let password = ask(stdin, &format!("New password of cluster {name}"), true)?;
    let authority = Secret(Authority::found(link.cluster)?.encode());
    let op = MetaOp::ChangePassword { authority, password: Secret(Record::of(&password)?.encode()) };
    let Some(done) = link.meta_within(CHANGE, op)? else {
        bail!(
            "no metadata server has said within {} s whether the password is changed now. When `pstorage -c {name} status` says that the \
             cluster has a leader, run `pstorage -c {name} auth-node` here with the new password: if that is wrong, the old one counts \
             still, and it can be changed again",
            CHANGE.as_secs()
        );
    };
    done.map_err(|e| anyhow!("the password is not changed: {e}"))?;
    // This host is one of those that get a new key over their connection.
    let begun = Instant::now();
    while link.key().is_some_and(|k| k.authority == before.authority) {
        if begun.elapsed() > CHANGE {
            bail!("the password is changed, and this host has no new key yet: run `pstorage -c {name} auth-node`");
        }
        link.turn(Duration::from_millis(50))?;
    }
    if let Some(key) = link.key() {
        keys::write_newer(name, key)?;
    }
    let mut said = false;
    while link.password_is_changing() {
        if !said && begun.elapsed() > Duration::from_nanos(2 * change::LEAST.0) {
            said = true;
            eprintln!(
                "pstorage: the password is changed; a host is being waited for that has no new key yet, a minute at most"
            );
        }
        if begun.elapsed() > Duration::from_nanos(change::MOST.0) + CHANGE {
            bail!(
                "the password is changed, but keys from before it count still, because too few metadata servers run to end that: see \
                 `pstorage -c {name} status`. It ends by itself when they do"
            );
        }
        link.turn(Duration::from_millis(50))?;
    }
    link.close()?;
    println!(
        "The password of cluster `{name}` is changed. Hosts that are connected get new keys by themselves; on each other one run\n  \
         pstorage -c {name} auth-node"
    );
    Ok(())
}

fn revoke(at: &At, name: &str, host: &str) -> Result<()> {
    let mut link = Link::open(at, PATIENCE)?;
    let Some(key) = link.key() else {
        bail!("cluster `{name}` was made without a password: whoever reaches its servers is let in");
    };
    if key.facts.host == host {
        bail!("{host} is this host: revoke it from another one");
    }
    match link.meta(MetaOp::Revoke { host: host.into() })? {
        Ok(_) => {}
        Err(MetaError::Invalid) => bail!("host `{host}`: {}", Why::HostName),
        Err(e) => bail!("host `{host}` is not shut out: {e}"),
    }
    link.close()?;
    println!(
        "Host `{host}` is shut out of cluster `{name}`: its connections end, its key is worth nothing.\n\
         If somebody there knows the password, or it ran a metadata server, change the password too:\n  \
         pstorage -c {name} auth-node --change-password"
    );
    Ok(())
}
