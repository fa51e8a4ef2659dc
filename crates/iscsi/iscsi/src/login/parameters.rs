//! Negotiates the operational keys (RFC 7143, 13). The target offers none itself, so it can work with all defaults.

use crate::pdu::Digests;
use crate::policy::LoginStatus::InitiatorError;
use crate::policy::Refusal;
use crate::text::{Exchange, Pairs, parse_number};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The valid values of MaxRecvDataSegmentLength and of the burst lengths.
pub(crate) const SEGMENT_LENGTHS: RangeInclusive<u32> = 512..=0xff_ffff;
const BURST_MAX: u32 = 1 << 20;
/// Every command in the window can bring this much data without being asked.
const FIRST_BURST_MAX: u32 = 128 << 10;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Parameters {
    pub digests: Digests,
    /// The initiator's MaxRecvDataSegmentLength.
    pub segment_max: u32,
    pub burst_max: u32,
    pub first_burst_max: u32,
    pub initial_r2t: bool,
    pub immediate_data: bool,
}

impl Default for Parameters {
    fn default() -> Parameters {
        Parameters {
            digests: Digests::default(),
            segment_max: 8192,
            burst_max: 256 << 10,
            first_burst_max: 64 << 10,
            initial_r2t: true,
            immediate_data: true,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Negotiation {
    pub parameters: Parameters,
    /// The known keys that the initiator has sent, with their values.
    seen: BTreeMap<String, String>,
}

enum Answer {
    /// The key is a declaration.
    Nothing,
    Value(String),
    /// The value is invalid, so the default stays.
    Reject,
    NotUnderstood,
}

impl<T: ToString> From<Option<T>> for Answer {
    fn from(value: Option<T>) -> Answer {
        value.map_or(Answer::Reject, |value| Answer::Value(value.to_string()))
    }
}

impl Negotiation {
    /// Answers all keys other than those of authentication.
    pub fn answer(&mut self, pairs: &Pairs, text: &mut Exchange) -> Result<(), Refusal> {
        let mut pairs: Vec<_> =
            pairs.iter().filter(|(key, _)| *key != "AuthMethod" && !key.starts_with("CHAP_")).collect();
        // It is limited by MaxBurstLength.
        pairs.sort_by_key(|(key, _)| *key == "FirstBurstLength");
        for (key, value) in pairs {
            // These are answers, which are never answered in turn.
            if matches!(value, "NotUnderstood" | "Irrelevant" | "Reject") {
                continue;
            }
            if self.seen.get(key).is_some_and(|earlier| earlier != value) {
                return Err(InitiatorError.because(format!("{key} changed during login")));
            }
            match self.answer_key(key, value)? {
                Answer::Nothing => {}
                Answer::Value(answer) => text.reply(key, answer),
                Answer::Reject => text.reply(key, "Reject"),
                Answer::NotUnderstood => {
                    text.reply(key, "NotUnderstood");
                    continue;
                }
            }
            if value.len() > 1024 {
                return Err(InitiatorError.because(format!("the value of {key} is too long")));
            }
            self.seen.insert(key.to_owned(), value.to_owned());
        }
        Ok(())
    }

    fn answer_key(&mut self, key: &str, value: &str) -> Result<Answer, Refusal> {
        let number = |range: RangeInclusive<u32>| parse_number(value).filter(|number| range.contains(number));
        let choice = |choices: &[&str]| value.split(',').find(|offer| choices.contains(offer));
        let boolean = ["Yes", "No"].contains(&value).then_some(value);
        let digest = choice(&["CRC32C", "None"]);
        let p = &mut self.parameters;
        Ok(match key {
            "InitiatorName" | "InitiatorAlias" | "TargetName" | "SessionType" => Answer::Nothing,
            "MaxRecvDataSegmentLength" => {
                let invalid = || InitiatorError.because("MaxRecvDataSegmentLength is not between 512 and 16777215");
                p.segment_max = number(SEGMENT_LENGTHS).ok_or_else(invalid)?;
                Answer::Nothing
            }
            "HeaderDigest" => digest.inspect(|digest| p.digests.header = *digest == "CRC32C").into(),
            "DataDigest" => digest.inspect(|digest| p.digests.data = *digest == "CRC32C").into(),
            "InitialR2T" => boolean.inspect(|value| p.initial_r2t = *value == "Yes").into(),
            "ImmediateData" => boolean.inspect(|value| p.immediate_data = *value == "Yes").into(),
            "MaxBurstLength" => number(SEGMENT_LENGTHS).map(|n| n.min(BURST_MAX)).inspect(|n| p.burst_max = *n).into(),
            "FirstBurstLength" => {
                let limit = FIRST_BURST_MAX.min(p.burst_max);
                number(SEGMENT_LENGTHS).map(|n| n.min(limit)).inspect(|n| p.first_burst_max = *n).into()
            }
            "MaxConnections" | "MaxOutstandingR2T" => number(1..=65535).and(Some(1)).into(),
            "DefaultTime2Wait" => number(0..=3600).into(),
            "DefaultTime2Retain" => number(0..=3600).and(Some(0)).into(),
            "ErrorRecoveryLevel" => number(0..=2).and(Some(0)).into(),
            "iSCSIProtocolLevel" => number(0..=31).map(|level| level.min(1)).into(),
            "DataPDUInOrder" | "DataSequenceInOrder" => boolean.and(Some("Yes")).into(),
            "IFMarker" | "OFMarker" | "RDMAExtensions" => boolean.and(Some("No")).into(),
            "TaskReporting" => choice(&["RFC3720"]).into(),
            "IFMarkInt" | "OFMarkInt" | "SendTargets" | "TargetAlias" | "TargetAddress" | "TargetPortalGroupTag" => {
                Answer::Reject
            }
            _ => Answer::NotUnderstood,
        })
    }
}
