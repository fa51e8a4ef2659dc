//! Collects the services announced on a link, with their hosts, ports and clusters.

use super::service;
use crate::dns::message::DnsName;
use crate::{CLUSTERS_MAX, Candidate, SERVERS_MAX, distinct};
use domain::base::iana::{Class, Rtype};
use domain::base::name::{Label, ParsedName, ToName};
use domain::base::{Message, MessageBuilder, ParsedRecord};
use domain::rdata::{A, Aaaa, Ptr, Srv, Txt};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};

/// The maximum number of services, and of hosts, that are stored. A link that announces more is not trustworthy.
const ENTRIES_MAX: usize = 1024;
/// The maximum number of records processed from one packet.
const RECORDS_MAX: usize = 512;
/// The maximum number of questions in one query.
const QUESTIONS_MAX: usize = 32;

/// One announced metadata server.
#[derive(Clone, Debug, Default)]
struct Instance {
    endpoint: Option<(DnsName, u16)>,
    /// The value of `cluster=` in the TXT record or, without one, the first label of the instance name.
    cluster: Option<String>,
}

/// The announcements received so far.
#[derive(Clone, Debug, Default)]
pub struct Browser {
    instances: BTreeMap<DnsName, Instance>,
    hosts: BTreeMap<DnsName, Vec<SocketAddr>>,
}

impl Browser {
    /// Processes a packet, ignoring it if it is malformed. `scope` is the index of the receiving interface, if known;
    /// link-local addresses are unusable without it.
    pub fn on_packet(&mut self, bytes: &[u8], scope: Option<u32>) {
        let Ok(m) = Message::from_slice(bytes) else { return };
        if !m.header().qr() {
            return;
        }
        let records = || m.iter().take(RECORDS_MAX).map_while(Result::ok).map(|(r, _)| r);
        // Records can be in any order, so collect the services first and their details afterwards.
        records().for_each(|r| self.on_ptr_record(&r));
        records().for_each(|r| self.on_detail_record(&r, scope));
    }

    fn on_ptr_record(&mut self, r: &ParsedRecord<'_, [u8]>) {
        let Ok(Some(p)) = r.to_record::<Ptr<ParsedName<_>>>() else { return };
        let name = p.data().ptrdname();
        if !p.owner().name_eq(&service()) || !name.ends_with(&service()) || name.label_count() != 5 {
            return;
        }
        let name = name.to_vec();
        if p.ttl().as_secs() == 0 {
            self.instances.remove(&name);
        } else if self.instances.len() < ENTRIES_MAX {
            self.instances.entry(name).or_default();
        }
    }

    fn on_detail_record(&mut self, r: &ParsedRecord<'_, [u8]>, scope: Option<u32>) {
        let owner = r.owner().to_vec();
        let gone = r.ttl().as_secs() == 0;
        if let Some(i) = self.instances.get_mut(&owner) {
            if let Ok(Some(s)) = r.to_record::<Srv<ParsedName<_>>>() {
                i.endpoint = (!gone).then(|| (s.data().target().to_vec(), s.data().port()));
            }
            if let Ok(Some(t)) = r.to_record::<Txt<_>>() {
                let told = t.data().iter().find_map(|s| s.strip_prefix(b"cluster=").map(<[u8]>::to_vec));
                let label = || owner.iter().next().map(Label::as_slice).unwrap_or_default().to_vec();
                i.cluster =
                    String::from_utf8(told.unwrap_or_else(label)).ok().filter(|n| crate::is_valid_cluster_name(n));
            }
        }
        let ip: Option<IpAddr> = match r.rtype() {
            Rtype::A => r.to_record::<A>().ok().flatten().map(|a| a.data().addr().into()),
            Rtype::AAAA => r.to_record::<Aaaa>().ok().flatten().map(|a| a.data().addr().into()),
            _ => None,
        };
        let Some(place) = ip.and_then(|ip| scoped_address(ip, scope)) else { return };
        if gone {
            if let Some(all) = self.hosts.get_mut(&owner) {
                all.retain(|a| *a != place);
            }
        } else if self.hosts.len() < ENTRIES_MAX || self.hosts.contains_key(&owner) {
            let all = self.hosts.entry(owner).or_default();
            if !all.contains(&place) && all.len() < SERVERS_MAX {
                all.push(place);
            }
        }
    }

    /// Builds a multicast query for all services, and for the missing details of those already known.
    pub fn build_query(&self) -> Vec<u8> {
        let mut q = MessageBuilder::new_vec().question();
        let mut all = vec![(service(), Rtype::PTR)];
        for (name, i) in &self.instances {
            match &i.endpoint {
                None => all.push((name.clone(), Rtype::SRV)),
                Some((host, _)) if !self.hosts.contains_key(host) => {
                    all.extend([Rtype::A, Rtype::AAAA].map(|t| (host.clone(), t)));
                }
                Some(_) => {}
            }
            if i.cluster.is_none() {
                all.push((name.clone(), Rtype::TXT));
            }
        }
        for (name, kind) in distinct(all, QUESTIONS_MAX) {
            q.push((name, kind, Class::IN)).expect("a few questions fit into a message");
        }
        q.finish()
    }
    /// Whether a known service still lacks details that a query could supply.
    pub fn is_incomplete(&self) -> bool {
        let whole = |i: &Instance| {
            i.cluster.is_some() && i.endpoint.as_ref().is_some_and(|(host, _)| self.hosts.contains_key(host))
        };
        !self.instances.values().all(whole)
    }

    /// Returns the clusters with their announced addresses. Cluster names are case-sensitive.
    pub fn clusters(&self) -> Vec<Candidate> {
        let mut out: BTreeMap<&str, Vec<SocketAddr>> = BTreeMap::new();
        for i in self.instances.values() {
            let (Some(name), Some((host, port))) = (&i.cluster, &i.endpoint) else { continue };
            if out.len() >= CLUSTERS_MAX && !out.contains_key(name.as_str()) {
                continue;
            }
            let places = self.hosts.get(host).into_iter().flatten();
            out.entry(name).or_default().extend(places.map(|a| {
                let mut a = *a;
                a.set_port(*port);
                a
            }));
        }
        let clue = |(name, all): (&str, Vec<_>)| Candidate { name: name.into(), addresses: distinct(all, SERVERS_MAX) };
        out.into_iter().map(clue).collect()
    }
}

/// Adds the interface scope to a link-local address. Returns `None` if the scope is needed but unknown.
fn scoped_address(ip: IpAddr, scope: Option<u32>) -> Option<SocketAddr> {
    match ip {
        IpAddr::V6(v6) if is_link_local(v6) => Some(SocketAddrV6::new(v6, 0, 0, scope?).into()),
        ip => Some(SocketAddr::new(ip, 0)),
    }
}
fn is_link_local(ip: Ipv6Addr) -> bool {
    ip.segments()[0] & 0xffc0 == 0xfe80
}

#[cfg(test)]
mod tests {
    use super::super::labels;
    use super::*;

    fn packet(fill: impl FnOnce(&mut domain::base::message_builder::AnswerBuilder<Vec<u8>>)) -> Vec<u8> {
        let mut a = MessageBuilder::new_vec().answer();
        a.header_mut().set_qr(true);
        fill(&mut a);
        a.finish()
    }

    #[test]
    fn missing_details_are_queried() {
        // A manually named service, as Avahi publishes it.
        let instance = labels(&[b"by-hand", b"_pstorage", b"_tcp", b"local"]);
        let host = labels(&[b"host2", b"local"]);
        let mut b = Browser::default();
        assert!(!b.is_incomplete());
        b.on_packet(&packet(|a| a.push((service(), 4500, Ptr::new(instance.clone()))).unwrap()), None);
        assert!(b.is_incomplete() && b.clusters().is_empty());
        let asked = b.build_query();
        assert_eq!(Message::from_slice(&asked).unwrap().header_counts().qdcount(), 3);
        b.on_packet(
            &packet(|a| {
                a.push((instance.clone(), 120, Srv::new(0, 0, 2510, host.clone()))).unwrap();
                a.push((instance.clone(), 4500, Txt::from_octets(vec![0u8]).unwrap())).unwrap();
            }),
            None,
        );
        assert_eq!(
            Message::from_slice(&b.build_query()).unwrap().header_counts().qdcount(),
            3,
            "A and AAAA of its host"
        );
        let local: Ipv6Addr = "fe80::2".parse().unwrap();
        let addresses = packet(|a| {
            a.push((host.clone(), 120, A::new([10, 0, 0, 2].into()))).unwrap();
            a.push((host.clone(), 120, Aaaa::new(local))).unwrap();
        });
        b.on_packet(&addresses, None);
        let said = |b: &Browser| b.clusters()[0].addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>();
        assert_eq!((b.clusters()[0].name.as_str(), said(&b)), ("by-hand", vec!["10.0.0.2:2510".to_string()]));
        assert!(!b.is_incomplete());
        b.on_packet(&addresses, Some(3));
        assert_eq!(said(&b)[1], "[fe80::2%3]:2510");
    }

    #[test]
    fn a_flood_is_bounded() {
        let mut b = Browser::default();
        for i in 0..5000u32 {
            let name = labels(&[format!("x{i}").as_bytes(), b"_pstorage", b"_tcp", b"local"]);
            b.on_packet(&packet(|a| a.push((service(), 4500, Ptr::new(name))).unwrap()), None);
            let host = labels(&[format!("h{i}").as_bytes(), b"local"]);
            b.on_packet(&packet(|a| a.push((host, 120, A::new([10, 0, 0, 2].into()))).unwrap()), None);
        }
        assert_eq!((b.instances.len(), b.hosts.len()), (ENTRIES_MAX, ENTRIES_MAX));
        assert!(b.build_query().len() < 9000);
    }
}
