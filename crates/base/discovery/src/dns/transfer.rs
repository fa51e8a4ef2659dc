//! The receiving side of a zone transfer (AXFR, RFC 5936), which is a sequence of messages that starts and ends with
//! the zone's SOA record. Only records about clusters are stored, so memory use does not grow with the zone.

use super::DnsError;
use super::message::{Data, DnsName, Server, check_rcode, cluster_names, dns_name, record_data};
use crate::{CLUSTERS_MAX, SERVERS_MAX};
use domain::base::iana::{Class, Rtype};
use domain::base::name::{Label, ToName};
use domain::base::{Message, MessageBuilder};
use domain::rdata::tsig::Time48;
use domain::tsig::{ClientSequence, Key};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum size of a transfer in bytes.
const BYTES_MAX: usize = 32 << 20;
/// The maximum number of messages in a transfer, because empty ones would take too long to reach the size limit.
const MESSAGES_MAX: usize = 100_000;

/// A zone transfer in progress.
pub struct Transfer {
    id: u16,
    zone: DnsName,
    begun: bool,
    bytes: usize,
    messages: usize,
    signed: Option<ClientSequence<Key>>,
    found: Zone,
}

/// The cluster records of a zone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Zone {
    /// Metadata servers by cluster name.
    pub clusters: BTreeMap<String, BTreeSet<Server>>,
    /// The cluster names in the zone's TXT records.
    pub listed: BTreeSet<String>,
}

impl Transfer {
    /// Starts a transfer of `zone` and returns the request to send. With a key, `now` (seconds since the Unix epoch)
    /// must agree with the server's clock.
    pub fn begin(id: u16, zone: &str, key: Option<&Key>, now: u64) -> Result<(Transfer, Vec<u8>), DnsError> {
        let zone = dns_name(zone)?;
        let mut m = MessageBuilder::new_vec();
        m.header_mut().set_id(id);
        let mut q = m.question();
        q.push((&zone, Rtype::AXFR)).expect("one question always fits in a vector");
        let mut end = q.additional();
        let sign = |k: &Key| ClientSequence::request(k.clone(), &mut end, Time48::from_u64(now));
        let signed = key.map(sign).transpose().map_err(|e| DnsError::Signature(e.to_string()))?;
        let bytes = end.finish();
        let found = Zone::default();
        Ok((Transfer { id, zone, begun: false, bytes: 0, messages: 0, signed, found }, bytes))
    }

    /// Processes the next message, without its length prefix. Returns true when the transfer is complete.
    pub fn on_message(&mut self, bytes: Vec<u8>, now: u64) -> Result<bool, DnsError> {
        self.messages += 1;
        self.bytes += bytes.len();
        if self.bytes > BYTES_MAX {
            return Err(DnsError::TransferTooLarge("32 MiB"));
        }
        if self.messages > MESSAGES_MAX {
            return Err(DnsError::TransferTooLarge("100,000 messages"));
        }
        let mut m = Message::from_octets(bytes).map_err(|_| DnsError::Malformed)?;
        if !m.header().qr() || m.header().id() != self.id {
            return Err(DnsError::Malformed);
        }
        // Check the response code first, because a server that does not know the key cannot sign its refusal.
        check_rcode(m.header().rcode()).map_err(|f| match f {
            DnsError::NotAuthoritative if self.signed.is_some() => {
                DnsError::Signature("the server rejected the key with NOTAUTH".into())
            }
            other => other,
        })?;
        if let Some(s) = &mut self.signed {
            s.answer(&mut m, Time48::from_u64(now)).map_err(|e| DnsError::Signature(e.to_string()))?;
        }
        let done = self.on_records(m.for_slice())?;
        if let Some(s) = self.signed.take_if(|_| done) {
            s.done().map_err(|e| DnsError::Signature(e.to_string()))?;
        }
        Ok(done)
    }

    fn on_records(&mut self, m: &Message<[u8]>) -> Result<bool, DnsError> {
        for record in m.answer().map_err(|_| DnsError::Malformed)? {
            let record = record.map_err(|_| DnsError::Malformed)?;
            let owner = record.owner();
            if record.rtype() == Rtype::SOA && owner.name_eq(&self.zone) {
                if std::mem::replace(&mut self.begun, true) {
                    return Ok(true);
                }
                continue;
            }
            if !self.begun {
                return Err(DnsError::Malformed);
            }
            if record.class() != Class::IN || !owner.ends_with(&self.zone) {
                continue;
            }
            let labels: Vec<&[u8]> = owner.iter().map(Label::as_slice).collect();
            match (record.rtype(), &labels[..]) {
                (Rtype::SRV, [service, protocol, name, rest @ ..])
                    if service.eq_ignore_ascii_case(b"_pstorage")
                        && protocol.eq_ignore_ascii_case(b"_tcp")
                        && rest.len() == self.zone.label_count() =>
                {
                    let name = String::from_utf8_lossy(name);
                    if let Some(Data::Server(s)) = record_data(&record)? {
                        self.found.add(&name, s);
                    }
                }
                (Rtype::TXT, [list, rest @ ..])
                    if list.eq_ignore_ascii_case(b"pstorage_clusters") && rest.len() == self.zone.label_count() =>
                {
                    if let Some(Data::Text(strings)) = record_data(&record)? {
                        self.found.list(&strings);
                    }
                }
                _ => {}
            }
        }
        Ok(false)
    }

    /// Returns the records received so far, even if the transfer is incomplete.
    pub fn into_zone(self) -> Zone {
        self.found
    }
}

impl Zone {
    fn add(&mut self, name: &str, server: Server) {
        if !crate::is_valid_cluster_name(name)
            || (self.clusters.len() >= CLUSTERS_MAX && !self.clusters.contains_key(name))
        {
            return;
        }
        let servers = self.clusters.entry(name.to_owned()).or_default();
        if servers.len() < SERVERS_MAX {
            servers.insert(server);
        }
    }
    fn list(&mut self, strings: &[Vec<u8>]) {
        for name in cluster_names(strings.iter().map(Vec::as_slice)) {
            if self.listed.len() < CLUSTERS_MAX {
                self.listed.insert(name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domain::base::iana::Rcode;
    use domain::base::message_builder::AnswerBuilder;
    use domain::base::{Serial, Ttl};
    use domain::rdata::{Soa, Srv, Txt};

    const ZONE: &str = "pstorage.test";

    fn message(id: u16, code: Rcode, fill: impl FnOnce(&mut AnswerBuilder<Vec<u8>>)) -> Vec<u8> {
        let mut m = MessageBuilder::new_vec();
        m.header_mut().set_id(id);
        m.header_mut().set_qr(true);
        m.header_mut().set_rcode(code);
        let mut a = m.answer();
        fill(&mut a);
        a.finish()
    }
    fn soa(a: &mut AnswerBuilder<Vec<u8>>) {
        let n = || dns_name(ZONE).unwrap();
        let t = Ttl::from_secs(1);
        a.push((n(), 300, Soa::new(n(), n(), Serial(1), t, t, t, t))).unwrap();
    }
    fn srv(a: &mut AnswerBuilder<Vec<u8>>, cluster: &str, target: &str) {
        let owner = dns_name(&format!("_pstorage._tcp.{cluster}.{ZONE}")).unwrap();
        a.push((owner, 300, Srv::new(0, 1, 2510, dns_name(target).unwrap()))).unwrap();
    }

    #[test]
    fn several_messages_make_a_zone() {
        let (mut t, asked) = Transfer::begin(9, ZONE, None, 0).unwrap();
        assert_eq!(asked[..2], [0, 9]);
        assert_eq!(t.on_message(message(9, Rcode::NOERROR, soa), 0), Ok(false));
        let all = message(9, Rcode::NOERROR, |a| {
            ["s3", "s4", "s1"].into_iter().for_each(|s| srv(a, "my-cluster", &format!("{s}.{ZONE}")));
            srv(a, "my-second-cluster", "s2.pstorage.test");
            srv(a, "deeper.down", "s2.pstorage.test");
            let list = dns_name("pstorage_clusters.pstorage.test").unwrap();
            a.push((list, 300, Txt::<Vec<u8>>::build_from_slice(b"a,b").unwrap())).unwrap();
        });
        assert_eq!(t.on_message(all, 0), Ok(false));
        assert_eq!(t.on_message(message(9, Rcode::NOERROR, soa), 0), Ok(true));
        let zone = t.into_zone();
        let found: Vec<(&str, usize)> = zone.clusters.iter().map(|(n, s)| (n.as_str(), s.len())).collect();
        assert_eq!(found, [("my-cluster", 3), ("my-second-cluster", 1)]);
        assert_eq!(zone.listed.into_iter().collect::<Vec<_>>(), ["a", "b"]);
    }

    #[test]
    fn refusals_and_malformed_messages_abort_the_transfer() {
        let begin = || Transfer::begin(9, ZONE, None, 0).unwrap().0;
        assert_eq!(begin().on_message(message(9, Rcode::REFUSED, |_| {}), 0), Err(DnsError::Refused));
        assert_eq!(begin().on_message(message(9, Rcode::NOTAUTH, |_| {}), 0), Err(DnsError::NotAuthoritative));
        assert_eq!(begin().on_message(message(8, Rcode::NOERROR, soa), 0), Err(DnsError::Malformed));
        assert_eq!(begin().on_message(message(9, Rcode::NOERROR, |a| srv(a, "x", "y")), 0), Err(DnsError::Malformed));
        assert_eq!(begin().on_message(vec![], 0), Err(DnsError::Malformed));
    }

    #[test]
    fn endless_transfer_is_aborted() {
        let (mut t, _) = Transfer::begin(9, ZONE, None, 0).unwrap();
        t.on_message(message(9, Rcode::NOERROR, soa), 0).unwrap();
        let many = message(9, Rcode::NOERROR, |a| (0..1000).for_each(|i| srv(a, &format!("c{i}"), "s1.test")));
        assert_eq!(t.on_message(many, 0), Ok(false));
        let long = message(9, Rcode::NOERROR, |a| {
            let list = dns_name("pstorage_clusters.pstorage.test").unwrap();
            a.push((list, 300, Txt::<Vec<u8>>::build_from_slice(&vec![b','; 65_000]).unwrap())).unwrap();
        });
        let ended = (0..10_000).find_map(|_| t.on_message(long.clone(), 0).err());
        assert_eq!(ended, Some(DnsError::TransferTooLarge("32 MiB")));
        assert_eq!(t.into_zone().clusters.len(), CLUSTERS_MAX);
    }

    #[test]
    fn unsigned_response_is_rejected_when_a_key_is_set() {
        let key =
            super::super::conf::parse_key("key k { algorithm hmac-sha256; secret \"c2VjcmV0c2VjcmV0\"; };").unwrap();
        let (mut t, _) = Transfer::begin(9, ZONE, Some(&key), 1).unwrap();
        assert!(matches!(t.on_message(message(9, Rcode::NOERROR, soa), 1), Err(DnsError::Signature(_))));
    }
}
