//! The stored configuration of a target. Every value of [`Target`] is valid: editing and deserialising both check it.

mod error;
mod names;
mod ports;
mod secret;

pub use error::Error;
pub use ports::{PORTS_MAX, Port, Ports};
pub use secret::Secret;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::net::SocketAddr;

/// The version of the serialised form.
const VERSION: u32 = 2;
/// The version of a target with a write-through LUN. An older gateway would give that LUN a cache, so it must not read it.
const WRITE_THROUGH_VERSION: u32 = 3;
/// The IQN of a target is this prefix and its name, unless it is given one.
pub const IQN_PREFIX: &str = "iqn.2014-06.com.pstorage:";
pub const ACCOUNTS_MAX: usize = 256;
pub const ACL_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lun {
    pub number: u8,
    pub volume: String,
    pub read_only: bool,
    /// All gateways serve the LUN at once. Otherwise all but one are in standby.
    #[serde(default)]
    pub cluster_mode: bool,
    /// Replaces the id that follows from the volume.
    #[serde(default)]
    pub t10_dev_id: Option<String>,
    /// Every write is durable when it completes, and the LUN reports that it has no cache.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub write_through: bool,
}

impl Lun {
    /// Whether initiators see the same disk.
    pub fn is_same_disk(&self, other: &Lun) -> bool {
        *self == Lun { cluster_mode: self.cluster_mode, write_through: self.write_through, ..other.clone() }
    }

    /// The id that VPD page 83h shows, given that of the volume.
    pub fn t10_dev_id_for(&self, device: [u8; 16]) -> String {
        self.t10_dev_id.clone().unwrap_or_else(|| scsi::default_t10_dev_id(device))
    }
}

/// A CHAP name and its secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Account {
    pub user: String,
    /// `None` on a host with a client-only key, from which the leader withholds it.
    #[serde(deserialize_with = "Option::deserialize")]
    pub secret: Option<Secret>,
}

/// Its serialised form contains the secrets. Use [`Target::view`] for listings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Target {
    version: u32,
    name: String,
    iqn: String,
    /// Sorted by number.
    luns: Vec<Lun>,
    /// If there are any, an initiator must authenticate with one of them.
    accounts: Vec<Account>,
    /// With it, the target authenticates itself to initiators that ask for mutual CHAP.
    target_account: Option<Account>,
    /// If there are any, only these initiators may log in.
    acl: Vec<String>,
    #[serde(default)]
    ports: Ports,
}

/// A target without its secrets.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct TargetView {
    pub name: String,
    pub iqn: String,
    pub luns: Vec<Lun>,
    /// The user names of the CHAP accounts.
    pub accounts: Vec<String>,
    pub target_account: Option<String>,
    pub acl: Vec<String>,
    pub ports: Vec<Port>,
    pub started: bool,
}

impl Target {
    /// Creates a target without LUNs, which any initiator may use.
    pub fn new(name: &str, iqn: Option<&str>) -> Result<Target, Error> {
        names::check_target_name(name)?;
        Ok(Target {
            version: VERSION,
            name: name.to_owned(),
            iqn: iqn.map_or_else(|| Ok(format!("{IQN_PREFIX}{name}")), names::normalise_iscsi_name)?,
            luns: Vec::new(),
            accounts: Vec::new(),
            target_account: None,
            acl: Vec::new(),
            ports: Ports::default(),
        })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn iqn(&self) -> &str {
        &self.iqn
    }

    pub fn luns(&self) -> &[Lun] {
        &self.luns
    }

    pub fn ports(&self) -> &Ports {
        &self.ports
    }

    pub fn ports_mut(&mut self) -> &mut Ports {
        &mut self.ports
    }

    pub fn lun(&self, number: u32) -> Result<&Lun, Error> {
        self.luns.iter().find(|lun| u32::from(lun.number) == number).ok_or(Error::NoSuchLun(number))
    }

    pub fn add_lun(&mut self, number: u32, volume: &str, read_only: bool) -> Result<(), Error> {
        let number = u8::try_from(number).map_err(|_| Error::LunOutOfRange(number))?;
        if volume.is_empty() {
            return Err(Error::EmptyVolumeName);
        }
        if let Ok(lun) = self.lun(number.into()) {
            return Err(Error::LunExists { number, volume: lun.volume.clone() });
        }
        // Initiators would take two LUNs with the same identity for two paths to one disk.
        if let Some(lun) = self.luns.iter().find(|lun| lun.volume == volume) {
            return Err(Error::VolumeInUse { number: lun.number, volume: lun.volume.clone() });
        }
        let at = self.luns.partition_point(|lun| lun.number < number);
        self.luns.insert(
            at,
            Lun {
                number,
                volume: volume.to_owned(),
                read_only,
                cluster_mode: true,
                t10_dev_id: None,
                write_through: false,
            },
        );
        Ok(())
    }

    fn lun_mut(&mut self, number: u32) -> Result<&mut Lun, Error> {
        self.luns.iter_mut().find(|lun| u32::from(lun.number) == number).ok_or(Error::NoSuchLun(number))
    }

    pub fn set_cluster_mode(&mut self, number: u32, is_on: bool) -> Result<(), Error> {
        self.lun_mut(number).map(|lun| lun.cluster_mode = is_on)
    }

    pub fn set_write_through(&mut self, number: u32, is_on: bool) -> Result<(), Error> {
        self.lun_mut(number)?.write_through = is_on;
        self.update_version();
        Ok(())
    }

    fn update_version(&mut self) {
        self.version = if self.luns.iter().any(|lun| lun.write_through) { WRITE_THROUGH_VERSION } else { VERSION };
    }

    /// With `None`, the id follows from the volume again.
    pub fn set_t10_dev_id(&mut self, number: u32, id: Option<&str>) -> Result<(), Error> {
        id.map_or(Ok(()), names::check_t10_dev_id)?;
        match self.lun_mut(number)? {
            lun if lun.t10_dev_id.as_deref() == id => {}
            lun if lun.cluster_mode => return Err(Error::IdInClusterMode(lun.number)),
            lun => lun.t10_dev_id = id.map(String::from),
        }
        Ok(())
    }

    pub fn remove_lun(&mut self, number: u32) -> Result<Lun, Error> {
        let removed = self.lun(number)?.clone();
        self.luns.retain(|lun| *lun != removed);
        self.update_version();
        Ok(removed)
    }

    pub fn add_account(&mut self, user: &str, secret: Secret) -> Result<(), Error> {
        self.insert_account(user, Some(secret))
    }

    fn insert_account(&mut self, user: &str, secret: Option<Secret>) -> Result<(), Error> {
        names::check_user(user)?;
        if self.account(user).is_some() {
            return Err(Error::AccountExists(user.to_owned()));
        }
        if self.accounts.len() >= ACCOUNTS_MAX {
            return Err(Error::TooManyAccounts);
        }
        if self.target_account.as_ref().is_some_and(|account| secret.is_some() && account.secret == secret) {
            return Err(Error::SharedSecret);
        }
        self.accounts.push(Account { user: user.to_owned(), secret });
        Ok(())
    }

    pub fn remove_account(&mut self, user: &str) -> Result<(), Error> {
        self.account(user).ok_or_else(|| Error::NoSuchAccount(user.to_owned()))?;
        self.accounts.retain(|account| account.user != user);
        Ok(())
    }

    /// Sets or replaces the account with which the target authenticates itself.
    pub fn set_target_account(&mut self, user: &str, secret: Secret) -> Result<(), Error> {
        self.replace_target_account(user, Some(secret))
    }

    fn replace_target_account(&mut self, user: &str, secret: Option<Secret>) -> Result<(), Error> {
        names::check_user(user)?;
        if self.accounts.iter().any(|account| secret.is_some() && account.secret == secret) {
            return Err(Error::SharedSecret);
        }
        self.target_account = Some(Account { user: user.to_owned(), secret });
        Ok(())
    }

    pub fn clear_target_account(&mut self) -> Result<(), Error> {
        self.target_account.take().map(drop).ok_or(Error::NoTargetAccount)
    }

    /// Adds an initiator name to the ACL.
    pub fn allow_initiator(&mut self, initiator: &str) -> Result<(), Error> {
        let initiator = names::normalise_iscsi_name(initiator)?;
        if self.acl.contains(&initiator) {
            return Err(Error::InitiatorExists(initiator));
        }
        if self.acl.len() >= ACL_MAX {
            return Err(Error::TooManyInitiators);
        }
        self.acl.push(initiator);
        Ok(())
    }

    pub fn remove_initiator(&mut self, initiator: &str) -> Result<(), Error> {
        let at = self.acl.iter().position(|name| name.eq_ignore_ascii_case(initiator));
        self.acl.remove(at.ok_or_else(|| Error::NoSuchInitiator(initiator.to_owned()))?);
        Ok(())
    }

    /// Whether the target has CHAP accounts or an ACL.
    pub fn is_protected(&self) -> bool {
        self.requires_chap() || !self.acl.is_empty()
    }

    /// Checks that the target may be served at `portal`.
    pub fn check_portal(&self, portal: SocketAddr, insecure: bool) -> Result<(), Error> {
        if insecure || self.is_protected() || portal.ip().to_canonical().is_loopback() {
            Ok(())
        } else {
            Err(Error::UnprotectedPortal { target: self.name.clone(), portal })
        }
    }

    /// Checks that a gateway has the secrets with which to authenticate.
    pub fn check_secrets(&self) -> Result<(), Error> {
        match self.accounts.iter().chain(&self.target_account).all(|account| account.secret.is_some()) {
            true => Ok(()),
            false => Err(Error::SecretsWithheld(self.name.clone())),
        }
    }

    pub fn view(&self) -> TargetView {
        TargetView {
            name: self.name.clone(),
            iqn: self.iqn.clone(),
            luns: self.luns.clone(),
            accounts: self.accounts.iter().map(|account| account.user.clone()).collect(),
            target_account: self.target_account.as_ref().map(|account| account.user.clone()),
            acl: self.acl.clone(),
            ports: self.ports.all().to_vec(),
            started: self.ports.is_started(),
        }
    }

    pub(crate) fn requires_chap(&self) -> bool {
        !self.accounts.is_empty()
    }

    pub(crate) fn account(&self, user: &str) -> Option<&Account> {
        self.accounts.iter().find(|account| account.user == user)
    }

    pub(crate) fn target_account(&self) -> Option<&Account> {
        self.target_account.as_ref()
    }

    pub(crate) fn is_allowed_by_acl(&self, initiator: &str) -> bool {
        self.acl.is_empty() || self.acl.iter().any(|name| name.eq_ignore_ascii_case(initiator))
    }

    /// Builds the same target with the editing methods, so that their rules apply.
    fn rebuild(self) -> Result<Target, Error> {
        if !(1..=WRITE_THROUGH_VERSION).contains(&self.version) {
            return Err(Error::UnknownVersion(self.version));
        }
        let mut target = Target::new(&self.name, Some(&self.iqn))?;
        for lun in &self.luns {
            let number = lun.number.into();
            target.add_lun(number, &lun.volume, lun.read_only)?;
            target.set_cluster_mode(number, false)?;
            target.set_t10_dev_id(number, lun.t10_dev_id.as_deref())?;
            target.set_cluster_mode(number, lun.cluster_mode)?;
            target.set_write_through(number, lun.write_through)?;
        }
        target.ports = self.ports.validated()?;
        self.accounts.into_iter().try_for_each(|account| target.insert_account(&account.user, account.secret))?;
        if let Some(account) = self.target_account {
            target.replace_target_account(&account.user, account.secret)?;
        }
        self.acl.iter().try_for_each(|initiator| target.allow_initiator(initiator))?;
        Ok(target)
    }
}

// `remote = "Self"` makes the derived code inherent functions, which these implementations call.
impl Serialize for Target {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Target::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Target {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Target, D::Error> {
        Target::deserialize(deserializer)?.rebuild().map_err(serde::de::Error::custom)
    }
}
