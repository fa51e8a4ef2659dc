//! Gives a destructive operation its identity, its guard and its audit record.
//!
//! A user decides on what an examination has shown. The operation then examines its object again, and refuses if the name has
//! come to stand for another one. For volumes and snapshots, `manage` repeats that check under the volume's lock.

mod several;

use data_encoding::HEXLOWER;
use manage::volumes::Identity;
use manage::{Cluster, ErrorKind};
use std::fmt::Debug;

const ID_BYTES: usize = 16;

/// What a destructive operation would do now.
#[derive(Clone, Debug)]
pub struct Impact {
    /// A digest of the facts that tell the object from another one of its name.
    pub id: String,
    /// What would be gone for good, such as "snapshot `db@monday`". `None` if the operation can be undone.
    pub loss: Option<String>,
    identity: Identity,
}

impl Impact {
    /// `facts` must not change while the object is merely in use, or a user could never confirm in time.
    /// The digest also covers whether there is a loss, so that the preview of a harmless request cannot confirm a harmful one.
    pub(crate) fn new(facts: impl Debug, loss: Option<String>) -> Impact {
        let digest = trust::digest(format!("{facts:?} {}", loss.is_some()).as_bytes());
        Impact { id: HEXLOWER.encode(&digest[..ID_BYTES]), loss, identity: Identity::default() }
    }

    pub(crate) fn with_identity(self, identity: Identity) -> Impact {
        Impact { identity, ..self }
    }
}

type Examine = Box<dyn Fn(&Cluster) -> manage::Result<Impact> + Send + Sync>;

/// A destructive operation on a named object. [`crate::destructive`] has one function for each.
pub struct Destruction {
    operation: &'static str,
    action: String,
    volumes: Vec<String>,
    examine: Examine,
    guard: Guard,
}

/// Where the question and the warning come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Guard {
    Here,
    AsksItself,
    AsksAndWarnsItself,
}

impl Destruction {
    /// `operation` is the id in the table. `action` is an order, such as "Delete volume `db`".
    pub(crate) fn new(
        operation: &'static str,
        action: String,
        examine: impl Fn(&Cluster) -> manage::Result<Impact> + Send + Sync + 'static,
    ) -> Destruction {
        Destruction { operation, action, volumes: Vec::new(), examine: Box::new(examine), guard: Guard::Here }
    }

    /// Makes the audit record appear among the events of this volume.
    pub(crate) fn of_volume(mut self, volume: &str) -> Destruction {
        self.volumes.push(volume.into());
        self
    }

    /// `manage` asks the question, after its own checks, and keeps the object's identity from then on.
    pub(crate) fn asking_itself(self) -> Destruction {
        Destruction { guard: Guard::AsksItself, ..self }
    }

    /// Like [`Self::asking_itself`], where `manage` also warns, so that a script needs no second examination.
    pub(crate) fn asking_and_warning_itself(self) -> Destruction {
        Destruction { guard: Guard::AsksAndWarnsItself, ..self }
    }

    pub fn action(&self) -> &str {
        &self.action
    }

    pub(crate) fn examine(&self, cluster: &Cluster) -> manage::Result<Impact> {
        (self.examine)(cluster)
    }

    /// Returns a cluster whose changes fail unless they find the object that had the [`Impact::id`] `expected`.
    pub(crate) fn require_unchanged(&self, cluster: &Cluster, expected: &str) -> manage::Result<Cluster> {
        let impact = self.examine(cluster)?;
        if impact.id != expected {
            let why = "the object was replaced or changed after it was shown, so nothing was done; look at it again";
            return Err(ErrorKind::NotFound.error(why).into());
        }
        Ok(cluster.clone().expecting(impact.identity))
    }

    /// Runs the operation for a command. `work` must use the cluster that it is given.
    ///
    /// On a terminal, it asks first. In a script, it warns afterwards. `is_confirmed` is the command's `--yes`, and skips both.
    pub fn run<T>(
        &self,
        cluster: &Cluster,
        is_confirmed: bool,
        work: impl FnOnce(&Cluster) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let confirmed = self.confirm(cluster, is_confirmed)?;
        let result = work(&confirmed.cluster)?;
        confirmed.warn();
        self.record(cluster);
        Ok(result)
    }

    /// The first step of [`Self::run`], for a command that asks once and then acts on several objects.
    pub fn confirm(&self, cluster: &Cluster, is_confirmed: bool) -> anyhow::Result<Confirmed> {
        let observer = cluster.observer();
        let unguarded = Confirmed { cluster: cluster.clone(), unconfirmed_loss: None };
        let is_left_to_manage = match self.guard {
            Guard::Here => false,
            Guard::AsksItself => observer.can_ask(),
            Guard::AsksAndWarnsItself => true,
        };
        if is_confirmed || is_left_to_manage {
            return Ok(unguarded);
        }
        let impact = match self.examine(cluster) {
            Ok(impact) => impact,
            // The operation would wait just as long again.
            Err(e) if e.kind() == ErrorKind::NoQuorum => return Err(e.into()),
            // The script gets the result that the operation itself has.
            Err(_) if !observer.can_ask() => return Ok(unguarded),
            Err(e) if e.kind() == ErrorKind::NotFound => return Err(e.into()),
            // Removing an object can be the remedy for its being unreadable.
            Err(e) => {
                observer.warn(&format!("cannot tell what would be lost: {e:#}"));
                observer.confirm(&format!("{} anyway?", self.action))?;
                return Ok(unguarded);
            }
        };
        match &impact.loss {
            Some(loss) if observer.can_ask() => {
                observer.status(&format!("This cannot be undone. You would lose {loss}."));
                observer.confirm(&format!("{}?", self.action))?;
                Ok(Confirmed { cluster: self.require_unchanged(cluster, &impact.id)?, unconfirmed_loss: None })
            }
            _ => Ok(Confirmed { unconfirmed_loss: impact.loss, ..unguarded }),
        }
    }

    /// The last step of [`Self::run`]. The change has been made, so a failure is only a warning.
    pub fn record(&self, cluster: &Cluster) {
        if let Err(e) = cluster.events().log_command(self.operation, &self.action, &self.volumes) {
            cluster.observer().warn(&format!("the audit log may lack the record of this command: {e:#}"));
        }
    }
}

/// The result of [`Destruction::confirm`].
pub struct Confirmed {
    /// Its changes fail if a name stands for another volume or snapshot than the one that was confirmed.
    pub cluster: Cluster,
    unconfirmed_loss: Option<String>,
}

impl Confirmed {
    /// Tells a script what it has destroyed without a question.
    pub fn warn(&self) {
        if let Some(loss) = &self.unconfirmed_loss {
            let advice = "A terminal would have asked first; add --yes to skip the question and this warning";
            self.cluster.observer().warn(&format!("this cannot be undone, and has discarded {loss}. {advice}"));
        }
    }
}
