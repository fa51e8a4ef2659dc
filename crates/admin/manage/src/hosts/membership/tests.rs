//! Runs the decisions against a model of the hosts and of the leader's choice of voters.

use super::*;

struct Host {
    name: String,
    domains: FailureDomains,
    is_up: bool,
    is_leaving: bool,
    server: Option<Member<'static>>,
}

#[derive(Default)]
struct Model {
    hosts: Vec<Host>,
    last_id: u32,
}

impl Model {
    /// Hosts join one after the other. Each letter is the rack of one.
    fn of(racks: &str) -> Model {
        let mut model = Model::default();
        for rack in racks.chars() {
            model.join(rack);
            model.settle();
        }
        model
    }

    fn join(&mut self, rack: char) {
        let name = format!("h{}", self.hosts.len());
        let domains = ["0".into(), "0".into(), rack.into(), name.clone()];
        self.hosts.push(Host { name, domains, is_up: true, is_leaving: false, server: None });
    }

    fn servers(&mut self) -> impl Iterator<Item = &mut Member<'static>> {
        self.hosts.iter_mut().filter_map(|host| host.server.as_mut())
    }

    fn set(&mut self, host: usize, condition: Condition) {
        let host = &mut self.hosts[host];
        (host.is_up, host.is_leaving) = (condition == Condition::Ready, condition == Condition::Leaving);
        host.server.iter_mut().for_each(|server| server.condition = condition);
    }

    fn plan(&self) -> Option<Step> {
        let members = self.hosts.iter().filter_map(|h| Some(Member { domains: Some(&h.domains), ..h.server? }));
        let free = self.hosts.iter().filter(|host| host.is_up && host.server.is_none());
        let candidates: Vec<_> = free.map(|host| Candidate { name: &host.name, domains: &host.domains }).collect();
        plan(self.hosts.iter().filter(|host| !host.is_leaving).count(), &Vec::from_iter(members), &candidates)
    }

    fn create(&mut self, name: &str, is_managed: bool) {
        self.last_id += 1;
        let (id, condition) = (MdsId(self.last_id), Condition::Ready);
        let server = Member { id, domains: None, is_managed, is_voter: false, is_leader: false, condition };
        self.hosts.iter_mut().find(|host| host.name == name).unwrap().server = Some(server);
        self.promote();
    }

    /// Like the leader, this replaces lost voters, promotes towards an odd number, and demotes no running voter.
    fn promote(&mut self) {
        let is_spare = |server: &&mut Member<'_>| !server.is_voter && server.condition == Condition::Ready;
        let spares = self.servers().filter(is_spare).count();
        let lost = self.servers().filter(|server| server.is_voter && server.condition == Condition::Lost);
        lost.take(spares).for_each(|server| server.is_voter = false);
        let voters = self.voters();
        let promoted = if (voters + spares) % 2 == 1 { spares } else { spares.saturating_sub(1) };
        self.servers().filter(is_spare).take(promoted).for_each(|server| server.is_voter = true);
    }

    fn voters(&mut self) -> usize {
        self.servers().filter(|server| server.is_voter).count()
    }

    fn has_quorum(&mut self) -> bool {
        2 * self.servers().filter(|server| server.is_voter && server.condition == Condition::Ready).count()
            > self.voters()
    }

    /// Takes all steps, and returns their number.
    fn settle(&mut self) -> usize {
        for steps in 0..20 {
            match self.plan() {
                None => return steps,
                Some(Step::Add(hosts)) => self.create(&hosts[0], true),
                Some(Step::Remove(id)) => {
                    self.hosts.iter_mut().for_each(|host| _ = host.server.take_if(|server| server.id == id));
                    self.promote();
                    assert!(self.has_quorum(), "the removal of {id} has lost the quorum");
                }
            }
        }
        panic!("the steps do not end");
    }

    /// Does what `host remove` does.
    fn remove(&mut self, host: usize) {
        self.set(host, Condition::Leaving);
        self.settle();
        self.hosts[host].server = None;
        self.promote();
        self.settle();
    }

    /// One character per host: `V` for a voter, `n` for a non-voter.
    fn picture(&self) -> String {
        self.hosts
            .iter()
            .map(|host| host.server.map_or('-', |server| if server.is_voter { 'V' } else { 'n' }))
            .collect()
    }
}

#[test]
fn the_number_of_servers_follows_the_number_of_hosts() {
    for expected in ["V", "Vn", "VVV", "VVV-", "VVV---", "VVVVV--", "VVVVV----"] {
        assert_eq!(Model::of(&"a".repeat(expected.len())).picture(), expected);
    }
}

#[test]
fn hosts_that_join_at_once_get_no_surplus_server() {
    let mut model = Model::of("aa");
    "aaa".chars().for_each(|rack| model.join(rack));
    assert_eq!(model.plan(), Some(Step::Add(["h2", "h3", "h4"].map(String::from).into())));
    model.create("h3", true);
    model.set(3, Condition::Unready);
    assert_eq!(model.plan(), None, "a server that is starting counts");
    model.set(3, Condition::Ready);
    model.create("h2", true);
    assert_eq!((model.settle(), &*model.picture()), (1, "VV-V-"), "the surplus non-voter is removed");
}

#[test]
fn servers_move_to_separate_racks() {
    assert_eq!(Model::of("aaabc").picture(), "V--VV");
    assert_eq!(Model::of("aaab").picture(), "VV-V");
    let picture = Model::of("aaabbbccc").picture();
    let per_rack = Vec::from_iter(picture.as_bytes().chunks(3).map(|rack| rack.iter().filter(|c| **c == b'V').count()));
    assert_eq!(per_rack, [2, 2, 1]);
}

#[test]
fn a_removed_host_is_replaced_first() {
    let mut model = Model::of("aaaa");
    model.set(1, Condition::Leaving);
    assert_eq!((model.settle(), &*model.picture()), (1, "VVVn"));
    model.remove(1);
    assert_eq!(model.picture(), "V-VV");
    let mut model = Model::of("aaaaaaa");
    model.remove(0);
    assert_eq!(model.picture(), "-VVV---");
}

#[test]
fn two_hosts_do_not_keep_two_voters() {
    let mut model = Model::of("aaa");
    model.hosts[1].server.as_mut().unwrap().is_leader = true;
    model.remove(2);
    assert_eq!(model.picture(), "nV-");
}

#[test]
fn only_a_lost_server_with_a_replacement_is_removed() {
    let mut model = Model::of("aaa");
    model.set(2, Condition::Lost);
    assert_eq!(model.plan(), None);
    model.set(2, Condition::Unready);
    model.join('a');
    assert_eq!(model.plan(), None);
    model.set(2, Condition::Lost);
    assert_eq!((model.settle(), &*model.picture()), (2, "VV-V"));
}

#[test]
fn nothing_is_removed_beside_a_server_of_an_operator() {
    let mut model = Model::of("aaaab");
    model.create("h3", false);
    assert_eq!(model.plan(), None);
}

#[test]
fn no_combination_of_failures_loses_the_quorum() {
    const CONDITIONS: [Condition; 3] = [Condition::Ready, Condition::Unready, Condition::Lost];
    for racks in ["aa", "aaa", "aaaa", "aabbc", "aaabbc", "abcabca", "aaaabbcc"] {
        for code in 0..3_usize.pow(racks.len() as u32) {
            let mut model = Model::of(racks);
            (0..racks.len()).for_each(|host| model.set(host, CONDITIONS[code / 3_usize.pow(host as u32) % 3]));
            if model.has_quorum() {
                model.settle();
                (0..racks.len()).for_each(|host| model.set(host, Condition::Ready));
                model.promote();
                model.settle();
                assert_eq!(model.servers().count(), wanted(racks.len()), "{racks} {code}");
                assert_eq!(model.voters() % 2, 1, "{racks} {code}");
            }
        }
    }
}

#[test]
fn no_site_gets_a_majority_of_five_servers() {
    let servers = |rooms: &str| {
        let hosts = Vec::from_iter(rooms.chars().map(|room| [room; 4].map(String::from)));
        wanted(hosts_that_count(hosts.iter()))
    };
    assert_eq!(["aabbw", "aaaaabw", "aaaabbw", "aaaabbb"].map(servers), [3, 3, 5, 5]);
}
