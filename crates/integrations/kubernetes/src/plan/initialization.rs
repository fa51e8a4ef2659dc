//! Decides which cluster a release uses, and whether a node may create one.
//!
//! After Kubernetes has been rebuilt, only the nodes know that a cluster exists. An empty node that starts first must therefore
//! hear from the others before it creates one.

use std::collections::BTreeMap;
use std::time::Duration;

/// How long a node that is not ready is waited for. It has no pod yet, but may have data.
const NODE_WAIT: Duration = Duration::from_secs(60);
/// After this time, a majority of the pods decides without the others.
const POD_WAIT: Duration = Duration::from_secs(180);

/// What the pods have reported so far.
pub struct Survey {
    /// By node, the id of the cluster whose data it has.
    pub reports: BTreeMap<String, Option<String>>,
    /// The number of pods that the DaemonSet is to have.
    pub expected: usize,
    pub has_unready_nodes: bool,
    /// The node that has won the right to create the cluster, while it has a pod.
    pub initializer: Option<String>,
    pub waited: Duration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    WaitForReports,
    WaitForInitializer(String),
    /// The caller must first record itself as the initializer, with a compare-and-swap.
    Initialize,
    Adopt(String),
}

impl Survey {
    fn is_majority(&self, count: usize) -> bool {
        2 * count > self.expected
    }

    fn is_complete(&self) -> bool {
        let has_all = self.reports.len() >= self.expected && (!self.has_unready_nodes || self.waited >= NODE_WAIT);
        has_all || (self.is_majority(self.reports.len()) && self.waited >= POD_WAIT)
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
            (None, _) if self.is_complete() => Step::Initialize,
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
        Survey { reports, expected: nodes.len(), has_unready_nodes: false, initializer: None, waited }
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
        let with_unready = |seconds| Survey { has_unready_nodes: true, ..survey("-", seconds) }.decide("0");
        assert_eq!([with_unready(59), with_unready(60)], [Step::WaitForReports, Step::Initialize]);
    }

    #[test]
    fn only_the_initializer_creates_it() {
        let survey = Survey { initializer: Some("1".into()), ..survey("---", 9999) };
        assert_eq!([survey.decide("0"), survey.decide("1")], [Step::WaitForInitializer("1".into()), Step::Initialize]);
    }
}
