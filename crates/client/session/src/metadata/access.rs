//! Creates, lists and redeems join tokens, and lists keys.

use crate::cluster::{ClusterSpec, client_address, peer_address};
use crate::leader::{Leader, require_server_key};
use crate::monitor::Connection;
use crate::{bail_as, error_as, keys};
use anyhow::{Result, bail};
use net::BlockingConnection;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use trust::key::NewKey;
use trust::{Key, Token};
use types::{ClusterId, Incarnation, NodeId};
use wire::Msg;
use wire::access::{
    AccessMsg, DIRECTORY_SCOPE_LEVEL, KeyKind, KeyRecord, NewToken, Redemption, Refusal, Reply, Request, TokenId,
    TokenRecord,
};
use wire::hello::Hello;

/// It allows for an election.
const TIMEOUT: Duration = Duration::from_secs(20);
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// A follower may not know a new token yet.
const REPLICATION_TIME: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

fn error_of(refusal: Refusal) -> anyhow::Error {
    match refusal {
        Refusal::Unknown | Refusal::Expired | Refusal::UsedUp | Refusal::Revoked => {
            error_as!(PermissionDenied, "{refusal}")
        }
        Refusal::NameInUse => error_as!(Exists, "{refusal}"),
        Refusal::Invalid | Refusal::TooManyTokens | Refusal::TooManyKeys => error_as!(InvalidInput, "{refusal}"),
        Refusal::NoPassword | Refusal::LevelTooLow => error_as!(Unsupported, "{refusal}"),
    }
}

fn reply_in(message: Msg) -> Option<Reply> {
    let Msg::Access(message) = message else { return None };
    if let AccessMsg::Reply(reply) = *message { Some(reply) } else { None }
}

/// An administrator's connection to the leader.
pub struct Access {
    name: String,
    leader: Leader,
}

impl Access {
    pub fn open(at: &ClusterSpec) -> Result<Access> {
        require_server_key(at.name()?)?;
        Ok(Access { name: at.name()?.into(), leader: Leader::open(at)? })
    }

    fn call(&mut self, request: Request) -> Result<Result<Reply, Refusal>> {
        let started = Instant::now();
        let ask = |leader: &mut Connection| {
            let reply = leader.call(AccessMsg::Request(request.clone()).into(), reply_in)?;
            Ok(Some(reply).filter(|reply| !matches!(reply, Reply::NotLeader(_))))
        };
        loop {
            match self.leader.call(Connection::serves_tokens, ask)? {
                Reply::Pending if started.elapsed() < TIMEOUT => std::thread::sleep(RETRY_INTERVAL),
                Reply::Pending => bail_as!(TimedOut, "the cluster has not committed the change; see `pstorage status`"),
                Reply::Refused(refusal) => return Ok(Err(refusal)),
                reply => return Ok(Ok(reply)),
            }
        }
    }

    /// `None` means without a limit.
    pub fn create_token(&mut self, kind: KeyKind, lifetime: Option<Duration>, uses: Option<u32>) -> Result<Token> {
        let own = keys::find(&self.name)?.ok_or_else(|| error_of(Refusal::NoPassword))?;
        if matches!(&kind, KeyKind::Scoped(scope) if scope.has_directories())
            && u16::from(self.leader.status(&wire::admin::Request::Status)?.level) < DIRECTORY_SCOPE_LEVEL
        {
            bail_as!(
                Unsupported,
                "a key for directories needs feature level {DIRECTORY_SCOPE_LEVEL}; upgrade all servers, and run `pstorage upgrade \
                 finalize`"
            );
        }
        let servers = self.leader.monitor().poll()?.report.mds;
        let addresses = servers.iter().filter_map(|server| server.addr.parse().ok()).map(peer_address).collect();
        let token = Token::generate(&self.name, addresses, (&kind).into(), &own.authority);
        let lifetime = lifetime.map(|lifetime| lifetime.as_secs());
        self.call(Request::CreateToken(NewToken { public: token.public(), kind, lifetime, uses }))?
            .map_err(error_of)?;
        Ok(token)
    }

    pub fn revoke_token(&mut self, id: TokenId) -> Result<()> {
        match self.call(Request::RevokeToken(id))? {
            Err(Refusal::Unknown) => bail_as!(NotFound, "there is no token {id}; `pstorage token list` shows the ids"),
            result => result.map(drop).map_err(error_of),
        }
    }

    /// Returns the tokens, oldest first, and the leader's time in seconds since 1970.
    pub fn tokens(&mut self) -> Result<(Vec<TokenRecord>, u64)> {
        let Reply::Tokens(mut all, now) = self.call(Request::ListTokens)?.map_err(error_of)? else {
            bail!("unexpected reply from the cluster: expected tokens");
        };
        all.sort_by_key(|token| token.created);
        Ok((all, now))
    }

    /// In the order of their names.
    pub fn keys(&mut self) -> Result<Vec<KeyRecord>> {
        let mut all = Vec::<KeyRecord>::new();
        loop {
            let after = all.last().map(|key| key.name.clone()).unwrap_or_default();
            match self.call(Request::ListKeys { after })?.map_err(error_of)? {
                Reply::Keys(page) if page.is_empty() => return Ok(all),
                Reply::Keys(page) => all.extend(page),
                _ => bail!("unexpected reply from the cluster: expected keys"),
            }
        }
    }
}

/// Sends a request over a new connection, and repeats it there a few times while it is pending.
fn ask(token: &Token, server: SocketAddr, request: &Redemption) -> Result<Reply> {
    let mut line = BlockingConnection::open(client_address(server), REPLY_TIMEOUT, None)?;
    let me = Incarnation(host::random::nonzero_u64()?);
    line.send(&Msg::Hello(Box::new(Hello::new(ClusterId::NONE, &token.cluster_name, NodeId::Client(me), me))))?;
    if !matches!(line.receive()?, Msg::Hello(hello) if hello.name == token.cluster_name) {
        bail!("it is not a server of this cluster");
    }
    for _ in 0..10 {
        line.send(&AccessMsg::Redeem(request.clone()).into())?;
        match reply_in(line.receive()?) {
            Some(Reply::Pending) => std::thread::sleep(RETRY_INTERVAL),
            Some(reply) => return Ok(reply),
            None => bail!("it has sent an unexpected reply"),
        }
    }
    Ok(Reply::Pending)
}

/// Has `key` certified under `name`. A repetition with the same key does not use the token again.
pub fn redeem(token: &Token, name: &str, key: NewKey) -> Result<Key> {
    let (request, started, mut servers) = (token.request(name, &key), Instant::now(), token.addresses.clone());
    loop {
        let (mut problems, mut is_unknown, mut is_reachable) = (Vec::new(), false, false);
        for server in servers.clone() {
            let reply = ask(token, server, &request);
            is_reachable |= reply.is_ok();
            match reply {
                Ok(Reply::Issued { certificate, authority }) => {
                    return token
                        .accept(key, certificate, authority)
                        .map_err(|e| error_as!(PermissionDenied, "{server}: {e}"));
                }
                Ok(Reply::Refused(Refusal::Unknown)) => is_unknown = true,
                Ok(Reply::Refused(refusal)) => return Err(error_of(refusal)),
                Ok(Reply::NotLeader(leader)) => {
                    let leader = leader.and_then(|address| address.parse().ok()).map(peer_address);
                    servers.extend(leader.filter(|leader| !servers.contains(leader)));
                    problems.push(format!("{server} is not the leader"));
                }
                Ok(_) => problems.push(format!("{server} has not committed the request")),
                Err(e) => problems.push(format!("{server}: {e:#}")),
            }
        }
        if is_unknown && started.elapsed() > REPLICATION_TIME {
            return Err(error_of(Refusal::Unknown));
        } else if started.elapsed() > if is_reachable { TIMEOUT } else { REPLICATION_TIME } {
            bail_as!(
                TimedOut,
                "no metadata server of cluster `{}` has issued a key ({}); check the network and `pstorage status` on a storage \
                 host",
                token.cluster_name,
                problems.join("; ")
            );
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}
