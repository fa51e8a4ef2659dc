//! Asks one question for several destructions.

use super::{Confirmed, Destruction};
use manage::{Cluster, ErrorKind};

impl Destruction {
    /// Like [`Self::confirm`], for destructions that leave their question to this crate. Returns a result for each, so that a
    /// missing object does not stop the others. It fails as a whole if the user declines or the cluster has no leader.
    pub fn confirm_all(
        all: &[Destruction],
        cluster: &Cluster,
        is_confirmed: bool,
        question: &str,
    ) -> anyhow::Result<Vec<anyhow::Result<Confirmed>>> {
        let observer = cluster.observer();
        if is_confirmed || !observer.can_ask() {
            // Without a question, only the lack of a leader makes `confirm` fail.
            return all.iter().map(|one| one.confirm(cluster, is_confirmed).map(Ok)).collect();
        }
        let mut examined = Vec::new();
        let mut needs_question = false;
        for one in all {
            examined.push(match one.examine(cluster) {
                Ok(impact) => {
                    if let Some(loss) = &impact.loss {
                        observer.status(&format!("This cannot be undone. You would lose {loss}."));
                        needs_question = true;
                    }
                    Ok(Some(impact))
                }
                Err(e) if e.kind() == ErrorKind::NoQuorum => return Err(e.into()),
                Err(e) if e.kind() == ErrorKind::NotFound => Err(e),
                // Removing an object can be the remedy for its being unreadable.
                Err(e) => {
                    observer.warn(&format!("{}: cannot tell what would be lost: {e:#}", one.action));
                    needs_question = true;
                    Ok(None)
                }
            });
        }
        if needs_question {
            observer.confirm(question)?;
        }
        let results = all.iter().zip(examined).map(|(one, impact)| {
            let cluster = match impact? {
                Some(impact) => one.require_unchanged(cluster, &impact.id)?,
                None => cluster.clone(),
            };
            Ok(Confirmed { cluster, unconfirmed_loss: None })
        });
        Ok(results.collect())
    }
}
