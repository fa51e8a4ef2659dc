//! Which messages a scoped key may send. The link layer closes the connection on any other.
//!
//! This is an allow-list, so a new message is refused until it is added. A message that passes is checked against the key's
//! scope by `meta::permissions` or `chunk::permits`.

use crate::access::Rights;
use crate::admin::{AdminMsg, Request};
use crate::coordination::CoordinationMsg;
use crate::coordination::query::Query;
use crate::health::HealthMsg;
use crate::integrity::IntegrityMsg;
use crate::names::MetaOp;
use crate::stripes::StripeMsg;
use crate::volume::status::StatusRequest;
use crate::volume::{StoreMsg, VolumeEvent, VolumeMsg};
use crate::{Msg, ToMds};

impl Msg {
    /// Whether a scoped key with these rights may send the message.
    pub fn is_allowed_with(&self, rights: Rights) -> bool {
        self.required_rights().is_some_and(|required| rights.contains(required))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the default is to refuse")]
    fn required_rights(&self) -> Option<Rights> {
        match self {
            Msg::Write(_) | Msg::Relay(_) => Some(Rights::WRITE),
            Msg::Forwarded(forwarded) => forwarded.message.required_rights(),
            Msg::Volume(message) => match **message {
                VolumeMsg::Report(VolumeEvent::Created { .. } | VolumeEvent::Resized { .. })
                | VolumeMsg::Report(VolumeEvent::Renamed { .. } | VolumeEvent::Deleted { .. })
                | VolumeMsg::Report(VolumeEvent::Overwritten { .. } | VolumeEvent::Rekeyed { .. }) => {
                    Some(Rights::MANAGE)
                }
                VolumeMsg::Report(VolumeEvent::Snapshot { .. } | VolumeEvent::WriterRefused { .. })
                | VolumeMsg::Report(VolumeEvent::GatewayStarted | VolumeEvent::GatewayStopped)
                | VolumeMsg::Report(VolumeEvent::GatewayFailed { .. } | VolumeEvent::Backup(_))
                | VolumeMsg::Report(VolumeEvent::GuestRefused { .. })
                | VolumeMsg::ListChunks { .. }
                | VolumeMsg::QueryUsage(_) => Some(Rights::READ),
                VolumeMsg::List { .. }
                | VolumeMsg::ListIncomplete { .. }
                | VolumeMsg::ListAttachments { .. }
                | VolumeMsg::ListSnapshotted { .. }
                | VolumeMsg::ListBases { .. }
                | VolumeMsg::ListDeleted { .. }
                | VolumeMsg::ListEncrypted { .. }
                | VolumeMsg::Store(StoreMsg::List { .. }) => Some(Rights::NONE),
                VolumeMsg::ListBackupSchedules | VolumeMsg::ListMirrors { .. } => Some(Rights::MONITOR),
                VolumeMsg::StatusRequest(ref request) => Some(match request {
                    StatusRequest::List { .. } | StatusRequest::ListLoads { .. } => Rights::NONE,
                    StatusRequest::ReportLoad(_) | StatusRequest::Placement { .. } => Rights::READ,
                    StatusRequest::Events { .. } | StatusRequest::Audit { .. } => Rights::MONITOR,
                }),
                _ => None,
            },
            Msg::ToMds(ToMds::Meta { op: MetaOp::SetQuota { .. } | MetaOp::SetOwnerQuota { .. }, .. }) => {
                Some(Rights::MANAGE.with(Rights::DIRECTORIES))
            }
            _ if self.is_admin() => None,
            Msg::Stripe(message) if **message == StripeMsg::QueryStatus => Some(Rights::MONITOR),
            Msg::Data(_) | Msg::Version(_) | Msg::Stripe(_) | Msg::Reach(_) => Some(Rights::READ),
            Msg::Integrity(IntegrityMsg::SuspectedCorruption { .. }) => Some(Rights::READ),
            Msg::ToMds(ToMds::Events { .. })
            | Msg::Health(
                HealthMsg::Query
                | HealthMsg::QueryRisks
                | HealthMsg::QueryRecords
                | HealthMsg::QueryJobs
                | HealthMsg::QuerySites
                | HealthMsg::QueryFailover
                | HealthMsg::QuerySpace,
            ) => Some(Rights::MONITOR),
            Msg::Admin(message) => matches!(**message, AdminMsg::Request(Request::Status | Request::WaitingChunks))
                .then_some(Rights::MONITOR),
            Msg::Coordination(message) => match **message {
                CoordinationMsg::Origin(_) | CoordinationMsg::Query(Query::WasFenced { .. }) => Some(Rights::NONE),
                CoordinationMsg::Query(Query::Overview | Query::WasUnfenced { .. }) => Some(Rights::MONITOR),
                _ => None,
            },
            Msg::ToMds(ToMds::Remove { .. }) | Msg::Directory(_) => Some(Rights::DIRECTORIES),
            Msg::ToMds(_) | Msg::Hello(_) | Msg::Trust(_) | Msg::Path(_) => Some(Rights::NONE),
            _ => None,
        }
    }
}
