//! iSCSI targets and their parts. These have no content, so an existing one that is as requested counts as created.

use super::target_state::Target;
use crate::input::{Body, Path, Query};
use crate::output::{Created, Json};
use crate::paging::{Page, Paging};
use crate::values::{ChapSecret, ChapUser, DeviceName, Int, IscsiName, NodeName, Portal, T10DevId, TargetName};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::targets::{self, LunSetting, Secret, TargetView};
use schemars::JsonSchema;
use serde::Deserialize;
use std::net::SocketAddr;

#[derive(Deserialize, JsonSchema)]
pub struct InTarget {
    target: TargetName,
}

type Reply = Result<Json<Target>, Error>;
type Put = Result<Created<Target>, Error>;

fn read(call: &Call, target: &str) -> Reply {
    Ok(Json(call.cluster.targets().info(target)?.into()))
}

/// Turns the result of an addition into a success if the target has that part already.
fn put<T>(call: &Call, target: &str, added: manage::Result<T>, has_it: impl Fn(&TargetView) -> bool) -> Put {
    match added {
        Ok(_) => Ok(Created { value: read(call, target)?.0, is_new: true }),
        Err(refusal) if refusal.kind() == ErrorKind::Exists => match call.cluster.targets().info(target) {
            Ok(info) if has_it(&info.config) => Ok(Created { value: info.into(), is_new: false }),
            Err(e) if e.kind() != ErrorKind::NotFound => Err(e.into()),
            _ => Err(refusal.into()),
        },
        Err(e) => Err(e.into()),
    }
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<Target>>, Error> {
    Ok(Json(paging.page(call.cluster.targets().list()?.into_iter().map(Target::from), |target| &target.name)))
}

pub fn get(call: Call, Path(at): Path<InTarget>) -> Reply {
    read(&call, &at.target)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTarget {
    /// The default is `iqn.2014-06.com.pstorage:` and the target's name.
    iqn: Option<IscsiName>,
}

pub fn create(call: Call, (Path(at), Body(new)): (Path<InTarget>, Body<NewTarget>)) -> Put {
    let iqn = new.iqn.map_or_else(|| format!("{}{}", targets::IQN_PREFIX, at.target.0), |iqn| iqn.0);
    let created = call.cluster.targets().create(&at.target, Some(&iqn));
    put(&call, &at.target, created, |old| old.iqn.eq_ignore_ascii_case(&iqn))
}

pub fn deletion(Path(at): &Path<InTarget>) -> Destruction {
    destructive::targets::deletion(&at.target)
}

pub fn delete(call: Call, Path(at): Path<InTarget>) -> Result<(), Error> {
    Ok(call.cluster.targets().delete(&at.target).map(drop)?)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Start {
    /// Allows a portal beyond loopback although the target has neither an account nor an initiator.
    #[serde(default)]
    insecure: bool,
}

pub fn start(call: Call, (Path(at), Body(how)): (Path<InTarget>, Body<Start>)) -> Reply {
    call.cluster.targets().start(&at.target, how.insecure)?;
    read(&call, &at.target)
}

pub fn stop(call: Call, Path(at): Path<InTarget>) -> Reply {
    call.cluster.targets().stop(&at.target)?;
    read(&call, &at.target)
}

#[derive(Deserialize, JsonSchema)]
pub struct InLun {
    target: TargetName,
    lun: Int<0, 255>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewLun {
    /// An existing volume, or `VOLUME@NAME`, which is always read-only.
    volume: DeviceName,
    #[serde(default)]
    read_only: bool,
    /// The id that VPD page 83h shows. The default follows from the volume.
    t10_dev_id: Option<T10DevId>,
    /// With `sync`, the LUN has no volatile cache. The default is `flush`.
    durability: Option<super::settings::Durability>,
}

pub fn add_lun(call: Call, (Path(at), Body(new)): (Path<InLun>, Body<NewLun>)) -> Put {
    let (read_only, t10_dev_id) = (new.read_only || new.volume.contains('@'), new.t10_dev_id.map(|id| id.0));
    let durability = new.durability.map(Into::into).unwrap_or_default();
    let lun = targets::NewLun {
        number: at.lun.get(),
        volume: Some(new.volume.0),
        size: None,
        read_only,
        t10_dev_id,
        durability,
    };
    let is_same = |old: &targets::Lun| {
        old.write_through == (durability == manage::layout::Durability::Sync)
            && (old.number.into(), Some(&old.volume), old.read_only, &old.t10_dev_id)
                == (lun.number, lun.volume.as_ref(), read_only, &lun.t10_dev_id)
    };
    put(&call, &at.target, call.cluster.targets().add_lun(&at.target, &lun), |old| old.luns.iter().any(is_same))
}

/// What is absent stays as it is.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LunChange {
    /// Whether all gateways serve the LUN. Otherwise one does, and the others are in standby.
    cluster_mode: Option<bool>,
    /// It can change only while cluster mode is off, or in the request that turns that on or off.
    t10_dev_id: Option<T10DevId>,
    /// Restores the id that follows from the volume, unless `t10_dev_id` is given.
    #[serde(default)]
    default_t10_dev_id: bool,
    durability: Option<super::settings::Durability>,
}

pub fn change_lun(call: Call, (Path(at), Body(to)): (Path<InLun>, Body<LunChange>)) -> Reply {
    let id = to.t10_dev_id.map(|id| Some(id.0)).or(to.default_t10_dev_id.then_some(None)).map(LunSetting::T10DevId);
    let mode = to.cluster_mode.map(LunSetting::ClusterMode);
    let in_order = if to.cluster_mode == Some(true) { [id, mode] } else { [mode, id] };
    let durability = to.durability.map(|mode| LunSetting::Durability(mode.into()));
    let settings = Vec::from_iter(in_order.into_iter().flatten().chain(durability));
    call.cluster.targets().set_lun(&at.target, at.lun.get(), &settings)?;
    read(&call, &at.target)
}

pub fn lun_removal(Path(at): &Path<InLun>) -> Destruction {
    destructive::targets::lun_removal(&at.target, at.lun.get())
}

pub fn delete_lun(call: Call, Path(at): Path<InLun>) -> Result<(), Error> {
    Ok(call.cluster.targets().remove_lun(&at.target, at.lun.get()).map(drop)?)
}

#[derive(Deserialize, JsonSchema)]
pub struct InAccount {
    target: TargetName,
    user: ChapUser,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Account {
    secret: ChapSecret,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MutualAccount {
    user: ChapUser,
    /// It must differ from the secrets of the initiators' accounts.
    secret: ChapSecret,
}

fn secret(text: ChapSecret) -> Result<Secret, Error> {
    Ok(Secret::new(text.0).map_err(anyhow::Error::from)?)
}

pub fn set_account(call: Call, (Path(at), Body(account)): (Path<InAccount>, Body<Account>)) -> Reply {
    call.cluster.targets().set_account(&at.target, &at.user, secret(account.secret)?)?;
    read(&call, &at.target)
}

pub fn account_removal(Path(at): &Path<InAccount>) -> Destruction {
    destructive::targets::account_removal(&at.target, &at.user)
}

pub fn delete_account(call: Call, Path(at): Path<InAccount>) -> Result<(), Error> {
    Ok(call.cluster.targets().remove_account(&at.target, &at.user)?)
}

pub fn set_mutual_account(call: Call, (Path(at), Body(account)): (Path<InTarget>, Body<MutualAccount>)) -> Reply {
    call.cluster.targets().set_mutual_account(&at.target, &account.user, secret(account.secret)?)?;
    read(&call, &at.target)
}

pub fn mutual_account_removal(Path(at): &Path<InTarget>) -> Destruction {
    destructive::targets::mutual_account_removal(&at.target)
}

pub fn delete_mutual_account(call: Call, Path(at): Path<InTarget>) -> Result<(), Error> {
    Ok(call.cluster.targets().remove_mutual_account(&at.target)?)
}

#[derive(Deserialize, JsonSchema)]
pub struct InInitiator {
    target: TargetName,
    initiator: IscsiName,
}

pub fn allow_initiator(call: Call, Path(at): Path<InInitiator>) -> Put {
    // Nothing else about an initiator can exist already.
    put(&call, &at.target, call.cluster.targets().allow_initiator(&at.target, &at.initiator), |_| true)
}

pub fn delete_initiator(call: Call, Path(at): Path<InInitiator>) -> Result<(), Error> {
    Ok(call.cluster.targets().remove_initiator(&at.target, &at.initiator)?)
}

#[derive(Deserialize, JsonSchema)]
pub struct InPortal {
    target: TargetName,
    node: NodeName,
    portal: Portal,
}

impl InPortal {
    /// The management API would look up anything else as a host name.
    fn address(&self) -> Result<SocketAddr, Error> {
        self.portal
            .parse()
            .map_err(|e| Error::of(ErrorKind::InvalidInput, format!("invalid portal `{}`: {e}", self.portal.0)))
    }
}

pub fn add_portal(call: Call, Path(at): Path<InPortal>) -> Put {
    let address = at.address()?;
    let is_same = |port: &targets::Port| port.managed && port.node == at.node.0 && port.portals.contains(&address);
    let added = call.cluster.targets().add_portal(&at.target, Some(&at.node), &address.to_string());
    put(&call, &at.target, added, |old| old.ports.iter().any(is_same))
}

pub fn delete_portal(call: Call, Path(at): Path<InPortal>) -> Result<(), Error> {
    Ok(call.cluster.targets().remove_portals(&at.target, Some(&at.node), Some(&at.address()?.to_string())).map(drop)?)
}
