//! Why a cluster refuses a step. The texts name no cluster, because they are shown on either side.

use serde::{Deserialize, Serialize};
use wire::file_snapshots::GROUP_MAX;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error(
        "both clusters are primary, so nothing is transferred; run `pstorage mirror failback` in the one that is to become the copy"
    )]
    BothPrimary,
    #[error(
        "the primary was promoted by force, and the other cluster may have newer data; run `pstorage mirror failback` in the one \
         that is to be the copy"
    )]
    OtherGeneration,
    #[error(
        "the metadata was restored from a backup, or a change of the role was interrupted; in that cluster, run `pstorage mirror \
         failback` to make it the copy, or `pstorage mirror promote --force` to make it the primary"
    )]
    Held,
    #[error("this cluster has the copy; run the command in the primary cluster")]
    NotPrimary,
    #[error(
        "the copy has no complete recovery point; wait for a transfer, or release the volumes as they are with `pstorage mirror remove`. \
         To undo a failback, promote with --as-is"
    )]
    NoCompletePoint,
    #[error("another mirror has that name; remove it, or choose another name with --name")]
    NameTaken,
    #[error(
        "volume `{0}` is outside the scope of the key; widen it in that cluster with `pstorage mirror peer set --volumes`"
    )]
    OutOfScope(String),
    #[error("a volume named `{0}` exists, and does not belong to the mirror; rename it, or remove the mirror")]
    Unrelated(String),
    #[error("volume `{0}` has been deleted, and its copy stays; bring it back, or run `pstorage mirror remove`")]
    Missing(String),
    #[error(
        "the copy of volume `{0}` is writable, and may have newer data; run `pstorage mirror failback` in that cluster"
    )]
    Writable(String),
    #[error("volume `{0}` is damaged, so it must not replace its copy; see `pstorage volume info {0}`")]
    Damaged(String),
    #[error("a snapshot of volume `{0}` was deleted or damaged during the transfer; try again")]
    Changed(String),
    #[error("a mirror has 1 to {GROUP_MAX} different volumes with valid names; use several mirrors for more")]
    InvalidVolumes,
    #[error("the interval must be between a second and a year, and the rate above 0")]
    InvalidSettings,
    #[error("unexpected message; check that both clusters run the same release")]
    Unexpected,
    #[error(
        "the copy's recovery point is damaged, or was lost in a restore of the metadata; to promote the volumes with their present \
         content, add --as-is"
    )]
    LostPoint,
    #[error("volume `{0}` is missing or incomplete, so it cannot be promoted as it is; see `pstorage volume info {0}`")]
    Incomplete(String),
}

impl Refusal {
    /// Whether an operator has to choose the primary.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Refusal::BothPrimary | Refusal::OtherGeneration | Refusal::Held | Refusal::Writable(_))
    }
}
