//! Text requests in the full feature phase, above all SendTargets (RFC 7143, appendix C).

use super::End;
use crate::login::SEGMENT_LENGTHS;
use crate::pdu::{CONTINUE, FINAL, Field, Header, NO_TAG, Pdu, opcode};
use crate::policy::{Endpoints, Identity, Policy};
use crate::sender::{RejectReason, Sender};
use crate::text::{Exchange, parse_number};
use bytes::Bytes;

/// A session has one text exchange at a time, so one transfer tag is enough.
const TRANSFER_TAG: u32 = 1;

/// What decides the answer to SendTargets.
pub(super) struct Asker<'a> {
    pub identity: &'a Identity,
    pub endpoints: &'a Endpoints,
    pub policy: &'a Policy,
}

#[derive(Default)]
pub(super) struct TextRequests {
    /// The task tag of the exchange that has not finished.
    open: Option<u32>,
    text: Exchange,
}

impl TextRequests {
    pub fn handle(
        &mut self,
        pdu: &Pdu<'_>,
        sender: &mut Sender,
        asker: &Asker<'_>,
        segment_max: &mut u32,
    ) -> Result<(), End> {
        let request = &pdu.header;
        match request.get(Field::TRANSFER_TAG) {
            NO_TAG => self.text = Exchange::default(),
            TRANSFER_TAG if self.open == Some(request.task_tag()) => {}
            _ => return Err(End::Violation(RejectReason::InvalidField, "a text request continues no exchange".into())),
        }
        if request.has(CONTINUE) && request.has(FINAL) {
            return Err(End::violation("a text request is both final and continued"));
        }
        self.text.append(pdu.data).map_err(End::violation)?;
        let mut data = Bytes::new();
        if !request.has(CONTINUE) {
            for (key, value) in self.text.take_request().map_err(End::violation)?.iter() {
                self.answer(key, value, asker, segment_max);
            }
            data = self.text.take_reply(*segment_max);
        }
        let (flags, transfer_tag) = match (self.text.has_reply(), request.has(FINAL)) {
            (true, _) => (CONTINUE, TRANSFER_TAG),
            (false, false) => (0, TRANSFER_TAG),
            (false, true) => (FINAL, NO_TAG),
        };
        self.open = (flags != FINAL).then_some(request.task_tag());
        let header = Header::new(opcode::TEXT_RESPONSE, flags, request.task_tag());
        sender.send_status(header.with(Field::TRANSFER_TAG, transfer_tag), data);
        Ok(())
    }

    fn answer(&mut self, key: &str, value: &str, asker: &Asker<'_>, segment_max: &mut u32) {
        let target = &asker.policy.target;
        match key {
            "SendTargets" => {
                let is_own = value.is_empty() && asker.identity.target.is_some();
                let is_named = is_own || value == "All" || value.eq_ignore_ascii_case(target.iqn());
                if is_named && target.is_allowed_by_acl(&asker.identity.initiator) {
                    self.text.reply("TargetName", target.iqn());
                    for (address, group) in asker.policy.addresses(asker.endpoints) {
                        self.text.reply("TargetAddress", format_args!("{address},{group}"));
                    }
                }
            }
            "MaxRecvDataSegmentLength" => match parse_number(value).filter(|n| SEGMENT_LENGTHS.contains(n)) {
                Some(length) => *segment_max = length,
                None => self.text.reply(key, "Reject"),
            },
            "InitiatorAlias" => {}
            _ if key.starts_with("X-") || key.starts_with("X#") => self.text.reply(key, "NotUnderstood"),
            // All other keys of the standard are valid only during login.
            _ => self.text.reply(key, "Reject"),
        }
    }
}
