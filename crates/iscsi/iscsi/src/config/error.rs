//! Why a configuration or a change to it is refused. Names are quoted with their control characters escaped.

use super::names::T10_DEV_ID_MAX;
use super::ports::ADDRESSES_MAX;
use super::{ACCOUNTS_MAX, ACL_MAX, PORTS_MAX, Secret};
use std::net::SocketAddr;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "invalid target name {0:?}: use 1 to 63 lower-case letters, digits, `.` and `-`, starting with a letter or digit"
    )]
    InvalidName(String),
    #[error(
        "invalid iSCSI name {0:?}: use the form `iqn.2026-01.com.example:host`, or `eui.` or `naa.` with hexadecimal \
         digits, in at most 223 characters"
    )]
    InvalidIscsiName(String),
    #[error("LUN {0} is out of range; use a number from 0 to 255")]
    LunOutOfRange(u32),
    #[error("the volume name is empty; name the volume that the LUN should serve")]
    EmptyVolumeName,
    #[error("LUN {number} already serves the volume {volume:?}; choose another number or delete that LUN first")]
    LunExists { number: u8, volume: String },
    #[error("the volume {volume:?} is already LUN {number} of this target; delete that LUN first")]
    VolumeInUse { number: u8, volume: String },
    #[error("the target has no LUN {0}; `pstorage iscsi list` shows its LUNs")]
    NoSuchLun(u32),
    #[error("invalid t10_dev_id {0:?}: use 1 to {T10_DEV_ID_MAX} characters from a-z, A-Z, 0-9 and `._-:+`")]
    InvalidT10DevId(String),
    #[error(
        "the t10_dev_id of LUN {0} cannot be changed in cluster mode, because it names the lockspace; set cluster_mode=0 first"
    )]
    IdInClusterMode(u8),
    #[error("{0} cannot be a portal: give an address of the node and a port other than 0")]
    InvalidPortal(SocketAddr),
    #[error("{portal} is already a portal of this target on node {node:?}")]
    PortalExists { portal: SocketAddr, node: String },
    #[error("the target has no such portal on node {0:?}; `pstorage iscsi list` shows its portals")]
    NoSuchPortal(String),
    #[error("a target may have at most {PORTS_MAX} gateways; remove one with `pstorage iscsi portal-delete`")]
    TooManyPorts,
    #[error("a gateway may have at most {ADDRESSES_MAX} portals")]
    TooManyPortals,
    #[error("the target's ports are inconsistent")]
    InvalidPorts,
    #[error("invalid CHAP user name {0:?}: use 1 to 255 bytes without control characters")]
    InvalidUser(String),
    #[error(
        "a CHAP secret must have {} to {} bytes; Windows initiators accept at most 16",
        Secret::LENGTH.start(),
        Secret::LENGTH.end()
    )]
    SecretLength,
    #[error("a CHAP secret must not contain control characters; check it for a trailing line break")]
    SecretCharacters,
    #[error("the target and an initiator must not share a CHAP secret; choose a different one for each direction")]
    SharedSecret,
    #[error("the CHAP account {0:?} already exists; to change its secret, remove it first")]
    AccountExists(String),
    #[error("the target has no CHAP account {0:?}; `pstorage iscsi list` shows its accounts")]
    NoSuchAccount(String),
    #[error("the target has no account for mutual CHAP, so there is none to remove")]
    NoTargetAccount,
    #[error("a target may have at most {ACCOUNTS_MAX} CHAP accounts; remove one first")]
    TooManyAccounts,
    #[error("the initiator {0:?} is already in the ACL")]
    InitiatorExists(String),
    #[error("the initiator {0:?} is not in the ACL; `pstorage iscsi list` shows the ACL")]
    NoSuchInitiator(String),
    #[error("an ACL may have at most {ACL_MAX} initiators; remove one first, or use CHAP instead")]
    TooManyInitiators,
    #[error(
        "the target `{target}` has no CHAP account and no ACL, so any host that reaches {portal} could use its volumes; \
         add an account or an ACL entry, use a loopback portal, or pass --insecure to `serve` or `start`"
    )]
    UnprotectedPortal { target: String, portal: SocketAddr },
    #[error(
        "the target `{0}` uses CHAP, and this host has a client-only key, which gets the secrets only if the target has a portal \
         for the host name in that key; on a host with a server key, run `pstorage iscsi portal-add -t {0} --node HOST \
         -a ADDR`"
    )]
    SecretsWithheld(String),
    #[error("the target's configuration has format version {0}, which this program cannot read; upgrade pstorage")]
    UnknownVersion(u32),
}
