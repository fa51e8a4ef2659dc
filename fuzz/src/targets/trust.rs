//! Authentication input from files and unauthenticated peers: key files, certificates, handshakes, password proofs and
//! sealed frames.

use super::Target;
use std::net::IpAddr;
use std::sync::OnceLock;
use trust::password::Record;
use trust::{Authority, AuthorityState, Identity, Key, Opener, ReplicatedTrust, Role, Sealer, TrustManager, sealed};
use types::{ClusterId, Nanos};
use wire::TrustMsg;

pub fn all() -> Vec<Target> {
    vec![
        Target { name: "key-file", seeds: || vec![host().text.clone().into_bytes()], fix_up: None, run: key_file },
        Target { name: "certificate", seeds: || vec![host().key.certificate.clone()], fix_up: None, run: certificate },
        Target { name: "handshake", seeds: hellos, fix_up: None, run: handshake },
        Target { name: "enrolment", seeds: || vec![vec![0; 96], vec![1; 300], vec![]], fix_up: None, run: enrolment },
        Target { name: "sealed-frame", seeds: frames, fix_up: None, run: sealed_frame },
    ]
}

/// The credentials of a cluster and one of its hosts, generated once and shared by all inputs.
struct Host {
    authority: Vec<u8>,
    record: Vec<u8>,
    key: Key,
    text: String,
}
fn host() -> &'static Host {
    static HOST: OnceLock<Host> = OnceLock::new();
    HOST.get_or_init(|| {
        let cluster = ClusterId(7);
        let authority = Authority::generate(cluster).expect("failed to create the authority").encode();
        let record = Record::new(b"password").expect("failed to hash the password").encode();
        let state = trust_state(&authority, &record).expect("failed to load the trust state");
        let facts = Identity { cluster, host: "h".into(), role: Role::Server, number: 0, until: 0 };
        let key = state.issue_own_key(facts, 1_800_000_000).expect("failed to issue the host key");
        Host { authority, record, text: key.to_text("fuzzed"), key }
    })
}
fn trust_state(authority: &[u8], record: &[u8]) -> Result<AuthorityState, String> {
    let (authority, password) = (authority.to_vec(), record.to_vec());
    AuthorityState::new(ReplicatedTrust { number: 1, since: 1, authority, password, ..ReplicatedTrust::default() })
        .map_err(|e| e.to_string())
}
fn keeper() -> TrustManager {
    TrustManager::new(host().key.clone(), Box::new(|_: &Key| {})).expect("failed to load the host key")
}

fn key_file(b: &[u8]) -> Result<(), String> {
    let Ok(key) = Key::parse(&String::from_utf8_lossy(b)) else { return Ok(()) };
    match Key::parse(&key.to_text("again")) {
        Ok(again) if again == key => Ok(()),
        other => Err(format!("{key:?} round-trips to {other:?}")),
    }
}

fn certificate(b: &[u8]) -> Result<(), String> {
    match Identity::from_certificate(b) {
        Ok(f) if Identity::parse(&f.uri()).as_ref() != Some(&f) => {
            Err(format!("{f:?} does not round-trip through its URI"))
        }
        _ => Ok(()),
    }
}

fn hellos() -> Vec<Vec<u8>> {
    let first = keeper().dial().map(|mut h| h.output()).unwrap_or_default();
    vec![first, vec![22, 3, 1, 0, 0], vec![0]]
}
fn handshake(b: &[u8]) -> Result<(), String> {
    thread_local!(static KEEPER: TrustManager = keeper());
    let Ok(mut session) = KEEPER.with(TrustManager::accept) else { return Err("failed to start a handshake".into()) };
    let mut rest = b;
    while !rest.is_empty() {
        match session.feed(&mut rest) {
            Ok(trust::Step::More) => {}
            Ok(trust::Step::Done) => return Err("a peer without a key was authenticated".into()),
            Err(_) => break,
        }
    }
    Ok(())
}

fn enrolment(b: &[u8]) -> Result<(), String> {
    let h = host();
    let mut keeper = keeper();
    keeper.set_authority_state(trust_state(&h.authority, &h.record)?, 1_800_000_000).map_err(|e| e.to_string())?;
    let (mut pending, from) = (None, IpAddr::from([10, 0, 0, 1]));
    let (ask, proof) = b.split_at(b.len().min(96));
    let _ =
        keeper.on_login_message(&mut pending, TrustMsg::Login(ask.to_vec()), from, Nanos::from_secs(1), 1_800_000_000);
    let prove = TrustMsg::Prove { proof: proof.to_vec(), request: proof.to_vec() };
    match keeper.on_login_message(&mut pending, prove, from, Nanos::from_secs(2), 1_800_000_000) {
        Ok(_) => Err("a key was issued without the password".into()),
        Err(_) => Ok(()),
    }
}

const SECRET: [u8; 32] = [9; 32];
fn frames() -> Vec<Vec<u8>> {
    let mut out = vec![0; 100];
    let front = Sealer::new(SECRET).seal(b"head", &[5; 100], &mut out);
    vec![[front, out].concat(), Sealer::new(SECRET).seal(b"head", &[], &mut [])]
}
fn sealed_frame(b: &[u8]) -> Result<(), String> {
    let Some(prefix) = b.first_chunk().and_then(sealed::Prefix::decode) else { return Ok(()) };
    if b.len() < prefix.front_len() {
        return Ok(());
    }
    let (mut front, genuine) = (b[..prefix.front_len()].to_vec(), frames());
    match Opener::new(SECRET).open_front(&prefix, &mut front) {
        Ok(_) if !genuine.iter().any(|g| g.starts_with(&b[..prefix.front_len()])) => {
            Err("a forged frame was accepted".into())
        }
        _ => Ok(()),
    }
}
