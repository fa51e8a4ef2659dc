//! The mDNS responder of a metadata server. Its names include the cluster id and the server id, so they are unique and
//! need no probing (RFC 6762, section 8.1).

use super::{CLASS_TOP_BIT, PORT, labels, service};
use crate::dns::message::DnsName;
use domain::base::iana::{Class, Opcode, Rtype};
use domain::base::message_builder::QuestionBuilder;
use domain::base::name::{ParsedName, ToName};
use domain::base::rdata::RecordData;
use domain::base::{Message, MessageBuilder, Ttl};
use domain::rdata::{A, Aaaa, AllRecordData, Ptr, Srv, Txt};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The maximum number of questions processed from one packet.
const QUESTIONS_MAX: usize = 64;
/// The TTL in seconds of records about a host. Other records have a longer one (RFC 6762, section 10).
const HOST_TTL: u32 = 120;
const SERVICE_TTL: u32 = 4500;
/// The TTL in seconds for legacy resolvers, which do not receive mDNS updates and so must not cache for long.
const LEGACY_TTL: u32 = 10;
/// The minimum interval between two multicasts of the same record (RFC 6762, section 6).
const MIN_MULTICAST_INTERVAL: Duration = Duration::from_secs(1);

type RecordText = AllRecordData<Vec<u8>, DnsName>;

/// The metadata server to announce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// The cluster name.
    pub cluster: String,
    /// The cluster id.
    pub id: u128,
    /// The id of the metadata server.
    pub mds: u32,
    /// The server's address, with its base port.
    pub address: SocketAddr,
}

struct OwnRecord {
    name: DnsName,
    data: RecordText,
    /// No other responder has records with this name and type.
    unique: bool,
    ttl: u32,
    /// When the record was last multicast.
    last_multicast: Option<Duration>,
}

/// A packet to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub bytes: Vec<u8>,
    /// Send the packet only to the querier instead of multicasting it.
    pub unicast: bool,
}

/// Responds to queries on behalf of one metadata server.
pub struct Responder {
    records: Vec<OwnRecord>,
}

impl Responder {
    pub fn new(s: &Service) -> Responder {
        let id = format!("{:032x}", s.id);
        // A label is limited to 63 bytes, so truncate the cluster name to leave space for the suffix.
        let short: String = s.cluster.chars().take(38).collect();
        let label = format!("{short}-{}-mds{}", &id[..8], s.mds);
        let instance = labels(&[label.as_bytes(), b"_pstorage", b"_tcp", b"local"]);
        let host = labels(&[format!("pstorage-{}-mds{}", &id[..8], s.mds).as_bytes(), b"local"]);
        let text = [format!("cluster={}", s.cluster), format!("id={id}"), format!("mds={}", s.mds)];
        let text: Vec<u8> = text.iter().flat_map(|t| [&[t.len() as u8], t.as_bytes()].concat()).collect();
        let address = match s.address.ip() {
            IpAddr::V4(ip) => AllRecordData::A(A::new(ip)),
            IpAddr::V6(ip) => AllRecordData::Aaaa(Aaaa::new(ip)),
        };
        let own = |name: &DnsName, data, unique, ttl| OwnRecord {
            name: name.clone(),
            data,
            unique,
            ttl,
            last_multicast: None,
        };
        let srv = Srv::new(0, 0, s.address.port(), host.clone());
        let txt = Txt::from_octets(text).expect("each TXT string has a length prefix");
        let kinds = labels(&[b"_services", b"_dns-sd", b"_udp", b"local"]);
        let records = vec![
            own(&service(), AllRecordData::Ptr(Ptr::new(instance.clone())), false, SERVICE_TTL),
            own(&instance, AllRecordData::Srv(srv), true, HOST_TTL),
            own(&instance, AllRecordData::Txt(txt), true, SERVICE_TTL),
            own(&host, address, true, HOST_TTL),
            own(&kinds, AllRecordData::Ptr(Ptr::new(service())), false, SERVICE_TTL),
        ];
        Responder { records }
    }

    /// Builds an announcement of the server or, if `bye` is set, a goodbye packet.
    pub fn announcement(&mut self, bye: bool, now: Duration) -> Vec<u8> {
        // Omit the service type enumeration record. It is shared with other servers and is sent only in response to a
        // query.
        let all: Vec<usize> = (0..self.records.len() - 1).collect();
        all.iter().for_each(|i| self.records[*i].last_multicast = Some(now));
        self.build_packet(MessageBuilder::new_vec().question(), &all, &[], bye.then_some(0), true)
    }

    /// Builds the response to a packet from source port `port`. `now` can come from any monotonic clock. Returns `None`
    /// if no response is needed.
    pub fn answer(&mut self, packet: &[u8], port: u16, now: Duration) -> Option<Reply> {
        let m = Message::from_slice(packet).ok()?;
        if m.header().qr() || m.header().opcode() != Opcode::QUERY {
            return None;
        }
        let mut wanted = vec![];
        let mut all_unicast = true;
        for q in m.question().take(QUESTIONS_MAX) {
            let q = q.ok()?;
            let class = q.qclass().to_int();
            if ![Class::IN, Class::ANY].map(|c| c.to_int()).contains(&(class & !CLASS_TOP_BIT)) {
                continue;
            }
            let fits =
                |r: &OwnRecord| (q.qtype() == Rtype::ANY || q.qtype() == r.data.rtype()) && q.qname().name_eq(&r.name);
            for i in (0..self.records.len()).filter(|i| fits(&self.records[*i])) {
                all_unicast &= class & CLASS_TOP_BIT != 0;
                if !wanted.contains(&i) {
                    wanted.push(i);
                }
            }
        }
        // Known-answer suppression: omit records that the querier says it already has.
        for known in m.answer().ok()?.take(QUESTIONS_MAX).flatten() {
            if let Ok(Some(p)) = known.to_record::<Ptr<ParsedName<_>>>() {
                let same = |r: &OwnRecord| {
                    matches!(&r.data, AllRecordData::Ptr(x) if x.ptrdname().name_eq(p.data().ptrdname()))
                        && p.owner().name_eq(&r.name)
                        && p.ttl().as_secs() >= r.ttl / 2
                };
                wanted.retain(|i| !same(&self.records[*i]));
            }
        }
        let legacy = port != PORT;
        let unicast = legacy || all_unicast;
        if !unicast {
            wanted.retain(|i| {
                self.records[*i].last_multicast.is_none_or(|t| now.saturating_sub(t) >= MIN_MULTICAST_INTERVAL)
            });
        }
        if wanted.is_empty() {
            return None;
        }
        // A querier that asks for the PTR record will need the others next, so send them as additional records.
        let more: Vec<usize> =
            if wanted.contains(&0) { (1..4).filter(|i| !wanted.contains(i)).collect() } else { vec![] };
        if !unicast {
            wanted.iter().for_each(|i| self.records[*i].last_multicast = Some(now));
        }
        let mut b = MessageBuilder::new_vec().question();
        if legacy {
            b.header_mut().set_id(m.header().id());
            for q in m.question().take(QUESTIONS_MAX).flatten() {
                b.push(q).ok()?;
            }
        }
        let bytes = self.build_packet(b, &wanted, &more, legacy.then_some(LEGACY_TTL), !legacy);
        Some(Reply { bytes, unicast })
    }

    fn build_packet(
        &self,
        mut b: QuestionBuilder<Vec<u8>>,
        answers: &[usize],
        more: &[usize],
        max_ttl: Option<u32>,
        flush: bool,
    ) -> Vec<u8> {
        b.header_mut().set_qr(true);
        b.header_mut().set_aa(true);
        let record = |i: &usize| {
            let r = &self.records[*i];
            let class = if r.unique && flush { Class::from_int(Class::IN.to_int() | CLASS_TOP_BIT) } else { Class::IN };
            (&r.name, class, Ttl::from_secs(max_ttl.map_or(r.ttl, |m| m.min(r.ttl))), &r.data)
        };
        let fits = "five short records fit into a message";
        let mut a = b.answer();
        answers.iter().for_each(|i| a.push(record(i)).expect(fits));
        let mut a = a.additional();
        more.iter().for_each(|i| a.push(record(i)).expect(fits));
        a.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::super::browser::Browser;
    use super::*;
    use domain::base::Question;

    fn responder(name: &str, mds: u32) -> Responder {
        let address = SocketAddr::from(([192, 168, 0, mds as u8], 2510));
        Responder::new(&Service { cluster: name.into(), id: 0xabcd << 112, mds, address })
    }
    fn query(class: u16, kind: Rtype) -> Vec<u8> {
        let mut q = MessageBuilder::new_vec().question();
        q.header_mut().set_id(77);
        q.push(Question::new(service(), kind, Class::from_int(class))).unwrap();
        q.finish()
    }
    const LATER: Duration = Duration::from_secs(100);

    #[test]
    fn one_response_carries_all_records() {
        let mut r = responder(&"x".repeat(63), 3);
        let reply = r.answer(&query(1, Rtype::PTR), PORT, LATER).unwrap();
        assert!(!reply.unicast);
        let mut b = Browser::default();
        b.on_packet(&reply.bytes, None);
        let found = b.clusters();
        assert_eq!((found[0].name.len(), found[0].addresses[0].to_string().as_str()), (63, "192.168.0.3:2510"));
        assert_eq!(
            r.answer(&query(1, Rtype::PTR), PORT, LATER + MIN_MULTICAST_INTERVAL / 2),
            None,
            "a record must not be multicast again within a second"
        );
        assert!(r.answer(&query(1, Rtype::PTR), PORT, LATER + MIN_MULTICAST_INTERVAL).is_some());
    }

    #[test]
    fn unicast_and_legacy_queries_get_unicast_responses() {
        let mut r = responder("x", 3);
        assert!(r.answer(&query(0x8001, Rtype::ANY), PORT, LATER).unwrap().unicast);
        let old = r.answer(&query(1, Rtype::PTR), 4000, LATER).unwrap();
        let m = Message::from_slice(&old.bytes).unwrap();
        assert!(old.unicast && m.header().id() == 77 && m.sole_question().is_ok());
        let plain = |r: domain::base::ParsedRecord<'_, [u8]>| r.class() == Class::IN && r.ttl().as_secs() <= LEGACY_TTL;
        assert!(m.answer().unwrap().flatten().all(plain) && m.additional().unwrap().flatten().all(plain));
    }

    #[test]
    fn known_answers_and_unrelated_queries_get_no_response() {
        let mut r = responder("x", 3);
        assert_eq!(r.answer(&query(1, Rtype::A), PORT, LATER), None);
        assert_eq!(r.answer(&query(3, Rtype::PTR), PORT, LATER), None);
        let reply = r.answer(&query(1, Rtype::PTR), PORT, LATER).unwrap();
        assert_eq!(r.answer(&reply.bytes, PORT, LATER * 2), None, "a response must not be taken for a query");
        let mut q = MessageBuilder::new_vec().question();
        q.push((service(), Rtype::PTR)).unwrap();
        let mut a = q.answer();
        let known = &r.records[0];
        a.push((&known.name, SERVICE_TTL, &known.data)).unwrap();
        assert_eq!(r.answer(&a.finish(), PORT, LATER * 2), None);
    }

    #[test]
    fn goodbye_removes_the_service() {
        let mut r = responder("x", 3);
        let mut b = Browser::default();
        b.on_packet(&r.announcement(false, LATER), None);
        assert_eq!(b.clusters().len(), 1);
        b.on_packet(&r.announcement(true, LATER), None);
        assert_eq!(b.clusters(), []);
    }
}
