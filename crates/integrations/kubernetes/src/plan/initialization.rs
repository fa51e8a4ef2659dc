//! Decides which cluster a release uses, and whether a node may create one.
//!
//! After Kubernetes has been rebuilt, only the nodes know that a cluster exists. An empty node that starts first must therefore
//! hear from the others before it creates one.

use std::collections::BTreeMap;
use std::time::Duration;

/// After this time, a majority of the pods decides without the others.
const POD_WAIT: Duration = Duration::from_secs(180);

/// What the pods have reported so far.
pub struct Survey {
    /// By node, the id of the cluster whose data it has.
    pub reports: BTreeMap<String, Option<String>>,
    /// The number of pods that the DaemonSet is to have.
    pub expected: usize,
    /// A node that has lost its data directory, but has the disks of a cluster.
    pub with_used_disks: Option<String>,
    /// The node that has won the right to create the cluster, while it has a pod.
    pub initializer: Option<String>,
    pub waited: Duration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    WaitForReports,
    WaitForInitializer(String),
    /// Only the disks of an earlier cluster are left, on this node among others.
    Refuse(String),
    /// The caller must first record itself as the initializer, with a compare-and-swap.
    Initialize,
    Adopt(String),
}

impl Survey {
    fn is_majority(&self, count: usize) -> bool {
        2 * count > self.expected
    }

    fn is_complete(&self) -> bool {
        self.reports.len() >= self.expected || (self.is_majority(self.reports.len()) && self.waited >= POD_WAIT)
    }

    /// Returns the next step of `node`, while the release has no cluster.
    pub fn decide(&self, node: &str) -> Step {
        let mut counts = BTreeMap::<&String, usize>::new();
        self.reports.values().flatten().for_each(|id| *counts.entry(id).or_default() += 1);
        // A node may still have the data of an earlier trial.
        let most_common = counts.into_iter().max_by_key(|(_, count)| *count);
        match (most_common, &self.initializer) {
            (Some((id, count)), _) if self.is_majority(count) || self.is_complete() || self.waited >= POD_WAIT => {
                Step::Adopt(id.clone())
            }
            (None, Some(other)) if other != node => Step::WaitForInitializer(other.clone()),
            (None, _) if self.is_complete() => self.with_used_disks.clone().map_or(Step::Initialize, Step::Refuse),
            _ => Step::WaitForReports,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a node: `?` has not reported, `-` is empty, and a letter is the id of its cluster.
    fn survey(nodes: &str, seconds: u64) -> Survey {
        let reported = nodes.char_indices().filter(|(_, c)| *c != '?');
        let reports = reported.map(|(n, c)| (n.to_string(), (c != '-').then(|| c.into()))).collect();
        let waited = Duration::from_secs(seconds);
        Survey { reports, expected: nodes.len(), with_used_disks: None, initializer: None, waited }
    }

    #[test]
    fn a_cluster_is_created_only_if_no_node_has_one() {
        let adopt = || Step::Adopt("a".into());
        for (nodes, seconds, step) in [
            ("-", 0, Step::Initialize),
            ("---", 0, Step::Initialize),
            ("--?", 179, Step::WaitForReports),
            ("--?", 180, Step::Initialize),
            ("-??", 9999, Step::WaitForReports),
            ("-?", 9999, Step::WaitForReports),
            ("--a", 0, adopt()),
            ("aa?", 0, adopt()),
            ("z??", 0, Step::WaitForReports),
            ("zaa-", 0, adopt()),
            ("aa???", 180, adopt()),
        ] {
            assert_eq!(survey(nodes, seconds).decide("0"), step, "{nodes} after {seconds} s");
        }
        let with_disks = |nodes| Survey { with_used_disks: Some("1".into()), ..survey(nodes, 0) }.decide("0");
        assert_eq!([with_disks("--"), with_disks("a-")], [Step::Refuse("1".into()), adopt()]);
    }

    #[test]
    fn only_the_initializer_creates_it() {
        let survey = Survey { initializer: Some("1".into()), ..survey("---", 9999) };
        assert_eq!([survey.decide("0"), survey.decide("1")], [Step::WaitForInitializer("1".into()), Step::Initialize]);
    }
}
