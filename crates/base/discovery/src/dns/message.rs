//! Encodes DNS queries and parses responses. A response is used only if its id and question match the query, and
//! records for other names are ignored.

use super::DnsError;
use domain::base::iana::{Class, Rcode, Rtype};
use domain::base::name::{Name, ParsedName, ToName};
use domain::base::{Message, MessageBuilder, ParsedRecord};
use domain::rdata::{A, Aaaa, Cname, Ns, Srv, Txt};
use std::fmt;
use std::net::IpAddr;

/// An owned domain name.
pub type DnsName = Name<Vec<u8>>;

/// The maximum number of records processed from one response.
const RECORDS_MAX: usize = 4096;

/// The record type of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordType {
    /// The servers of a service.
    Srv,
    /// Text records.
    Txt,
    /// IPv4 addresses.
    A,
    /// IPv6 addresses.
    Aaaa,
    /// The name servers of a zone.
    Ns,
    /// A full zone transfer.
    Axfr,
}
impl RecordType {
    fn rtype(self) -> Rtype {
        match self {
            RecordType::Srv => Rtype::SRV,
            RecordType::Txt => Rtype::TXT,
            RecordType::A => Rtype::A,
            RecordType::Aaaa => Rtype::AAAA,
            RecordType::Ns => Rtype::NS,
            RecordType::Axfr => Rtype::AXFR,
        }
    }
}
impl fmt::Display for RecordType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rtype().fmt(f)
    }
}

/// A metadata server as described by an SRV record (RFC 2782).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Server {
    /// Servers with lower values are tried first.
    pub priority: u16,
    /// The relative weight among equal priorities. It affects only the order of attempts, because all metadata servers
    /// redirect to the same leader.
    pub weight: u16,
    /// The server's base port; see [`crate::MDS_PORT`].
    pub port: u16,
    /// The host name, without a trailing dot.
    pub target: String,
}

/// The data of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data {
    /// An SRV record.
    Server(Server),
    /// The strings of a TXT record.
    Text(Vec<Vec<u8>>),
    /// An A or AAAA record.
    Address(IpAddr),
    /// An NS record.
    Name(String),
}

/// A successful response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// At least one record.
    Records(Vec<Data>),
    /// The response did not fit into a packet, so the query must be repeated over TCP.
    Truncated,
}

/// A DNS query.
#[derive(Clone, Debug)]
pub struct Question {
    id: u16,
    name: DnsName,
    kind: RecordType,
}

/// Parses a domain name, relative to the root.
pub fn dns_name(text: &str) -> Result<DnsName, DnsError> {
    Name::vec_from_str(text).map_err(|_| DnsError::BadName(text.chars().take(300).collect()))
}

impl Question {
    /// Creates a query. `id` should be unpredictable, to hinder spoofing.
    pub fn new(id: u16, name: &str, kind: RecordType) -> Result<Question, DnsError> {
        Ok(Question { id, name: dns_name(name)?, kind })
    }
    /// Returns the query in wire format.
    pub fn encode(&self) -> Vec<u8> {
        let mut m = MessageBuilder::new_vec();
        m.header_mut().set_id(self.id);
        m.header_mut().set_rd(true);
        let mut q = m.question();
        q.push((&self.name, self.kind.rtype())).expect("one question always fits in a vector");
        q.finish()
    }
    /// Parses a response. Returns `None` if it is not a response to this query.
    pub fn parse_response(&self, bytes: &[u8]) -> Option<Result<Answer, DnsError>> {
        let m = Message::from_slice(bytes).ok()?;
        let h = m.header();
        if !h.qr() || h.id() != self.id {
            return None;
        }
        let asked = |q: &domain::base::Question<ParsedName<&[u8]>>| {
            q.qname().name_eq(&self.name) && q.qtype() == self.kind.rtype() && q.qclass() == Class::IN
        };
        // A server that fails early may omit the question section.
        if !m.sole_question().is_ok_and(|q| asked(&q))
            && (h.rcode() == Rcode::NOERROR || m.header_counts().qdcount() != 0)
        {
            return None;
        }
        Some(self.parse_records(m))
    }
    fn parse_records(&self, m: &Message<[u8]>) -> Result<Answer, DnsError> {
        let h = m.header();
        check_rcode(h.rcode())?;
        if h.tc() {
            return Ok(Answer::Truncated);
        }
        let mut found = Vec::new();
        let mut alias = None;
        for record in m.answer().map_err(|_| DnsError::Malformed)?.take(RECORDS_MAX) {
            let record = record.map_err(|_| DnsError::Malformed)?;
            if record.class() != Class::IN || !record.owner().name_eq(&self.name) {
                continue;
            }
            if let Ok(Some(c)) = record.to_record::<Cname<ParsedName<_>>>() {
                alias = Some(name_to_string(c.data().cname()));
            }
            if record.rtype() == self.kind.rtype() {
                found.extend(record_data(&record)?);
            }
        }
        match (found.is_empty(), alias) {
            (false, _) => Ok(Answer::Records(found)),
            (true, Some(to)) => Err(DnsError::Alias(to)),
            (true, None) if !h.aa() && !h.ra() => Err(DnsError::NotAuthoritative),
            (true, None) => Err(DnsError::NoRecords),
        }
    }
}

/// Converts a response code into an error, unless it is NOERROR.
pub(super) fn check_rcode(code: Rcode) -> Result<(), DnsError> {
    match code {
        Rcode::NOERROR => Ok(()),
        Rcode::NXDOMAIN => Err(DnsError::NoName),
        Rcode::REFUSED => Err(DnsError::Refused),
        Rcode::SERVFAIL => Err(DnsError::ServerFailure),
        Rcode::NOTAUTH => Err(DnsError::NotAuthoritative),
        other => Err(DnsError::Code(other.to_int())),
    }
}

/// Formats a name without the trailing dot.
pub(super) fn name_to_string(name: &impl ToName) -> String {
    name.to_vec().to_string().trim_end_matches('.').to_owned()
}

/// Returns the data of a record, or `None` for a record type that discovery does not use.
pub(super) fn record_data(record: &ParsedRecord<'_, [u8]>) -> Result<Option<Data>, DnsError> {
    let bad = |_| DnsError::Malformed;
    Ok(match record.rtype() {
        Rtype::SRV => record.to_record::<Srv<ParsedName<_>>>().map_err(bad)?.map(|r| {
            let s = r.data();
            let target = name_to_string(s.target());
            Data::Server(Server { priority: s.priority(), weight: s.weight(), port: s.port(), target })
        }),
        Rtype::TXT => {
            let r = record.to_record::<Txt<_>>().map_err(bad)?;
            r.map(|r| Data::Text(r.data().iter().map(<[u8]>::to_vec).collect()))
        }
        Rtype::A => record.to_record::<A>().map_err(bad)?.map(|r| Data::Address(r.data().addr().into())),
        Rtype::AAAA => record.to_record::<Aaaa>().map_err(bad)?.map(|r| Data::Address(r.data().addr().into())),
        Rtype::NS => record
            .to_record::<Ns<ParsedName<_>>>()
            .map_err(bad)?
            .map(|r| Data::Name(name_to_string(r.data().nsdname()))),
        _ => None,
    })
}

/// Extracts the distinct cluster names from comma-separated TXT strings. Invalid names are skipped.
pub fn cluster_names<'a>(strings: impl IntoIterator<Item = &'a [u8]>) -> std::collections::BTreeSet<String> {
    let texts = strings.into_iter().filter_map(|s| std::str::from_utf8(s).ok());
    let names = texts.flat_map(|t| t.split(',')).map(str::trim).filter(|n| crate::is_valid_cluster_name(n));
    names.take(RECORDS_MAX).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use domain::base::message_builder::AnswerBuilder;

    const NAME: &str = "_pstorage._tcp.my-cluster.pstorage.test";

    fn question() -> Question {
        Question::new(7, NAME, RecordType::Srv).unwrap()
    }
    fn reply(q: &Question, code: Rcode, fill: impl FnOnce(&mut AnswerBuilder<Vec<u8>>)) -> Vec<u8> {
        let asked = q.encode();
        let mut b = MessageBuilder::new_vec().start_answer(Message::from_slice(&asked).unwrap(), code).unwrap();
        b.header_mut().set_ra(true);
        fill(&mut b);
        b.finish()
    }
    fn srv(b: &mut AnswerBuilder<Vec<u8>>, owner: &str, target: &str) {
        b.push((dns_name(owner).unwrap(), 300, Srv::new(0, 1, 2510, dns_name(target).unwrap()))).unwrap();
    }

    #[test]
    fn parses_the_example_srv_records() {
        let q = question();
        let all = reply(&q, Rcode::NOERROR, |b| {
            for s in ["s3", "s4", "s1"] {
                // DNS names are case-insensitive.
                srv(b, "_PStorage._tcp.My-Cluster.pstorage.test", &format!("{s}.pstorage.test"));
            }
            srv(b, "_pstorage._tcp.other.pstorage.test", "evil.test");
        });
        let Some(Ok(Answer::Records(found))) = q.parse_response(&all) else { panic!("{:?}", q.parse_response(&all)) };
        let targets: Vec<&str> =
            found.iter().map(|d| if let Data::Server(s) = d { s.target.as_str() } else { "?" }).collect();
        assert_eq!(targets, ["s3.pstorage.test", "s4.pstorage.test", "s1.pstorage.test"]);
    }

    #[test]
    fn responses_to_other_queries_are_ignored() {
        let q = question();
        let good = reply(&q, Rcode::NOERROR, |b| srv(b, NAME, "s1.test"));
        assert!(q.parse_response(&good).is_some());
        let mut number = good.clone();
        number[1] ^= 1;
        assert_eq!(q.parse_response(&number), None);
        assert_eq!(q.parse_response(&q.encode()), None, "a query must not be taken for a response");
        let other = Question::new(7, "_pstorage._tcp.other.test", RecordType::Srv).unwrap();
        assert_eq!(q.parse_response(&reply(&other, Rcode::NOERROR, |b| srv(b, NAME, "s1.test"))), None);
    }

    #[test]
    fn each_failure_maps_to_its_own_error() {
        let q = question();
        let said = |bytes: &[u8]| q.parse_response(bytes).unwrap().unwrap_err();
        assert_eq!(said(&reply(&q, Rcode::NXDOMAIN, |_| {})), DnsError::NoName);
        assert_eq!(said(&reply(&q, Rcode::SERVFAIL, |_| {})), DnsError::ServerFailure);
        assert_eq!(said(&reply(&q, Rcode::REFUSED, |_| {})), DnsError::Refused);
        assert_eq!(said(&reply(&q, Rcode::NOERROR, |_| {})), DnsError::NoRecords);
        assert_eq!(said(&reply(&q, Rcode::NOERROR, |b| b.header_mut().set_ra(false))), DnsError::NotAuthoritative);
        let alias = reply(&q, Rcode::NOERROR, |b| {
            b.push((dns_name(NAME).unwrap(), 300, Cname::new(dns_name("there.test").unwrap()))).unwrap();
        });
        assert_eq!(said(&alias), DnsError::Alias("there.test".into()));
        let cut = reply(&q, Rcode::NOERROR, |b| b.header_mut().set_tc(true));
        assert_eq!(q.parse_response(&cut), Some(Ok(Answer::Truncated)));
        let whole = reply(&q, Rcode::NOERROR, |b| srv(b, NAME, "s1.test"));
        assert_eq!(said(&whole[..whole.len() - 3]), DnsError::Malformed);
        assert_eq!(q.parse_response(&[]), None);
    }

    #[test]
    fn parses_the_example_txt_records() {
        let printed: [&[u8]; 5] = [b"cluster1,cluster2", b"cluster3,cluster4", b"cluster5", b"cluster5", b"cluster6"];
        let names: Vec<String> = cluster_names(printed).into_iter().collect();
        assert_eq!(names, ["cluster1", "cluster2", "cluster3", "cluster4", "cluster5", "cluster6"]);
        let odd: [&[u8]; 3] = [b" a , b,,../c,d e", b"\xff", b"A"];
        assert_eq!(cluster_names(odd).into_iter().collect::<Vec<_>>(), ["A", "a", "b"]);
    }
}
