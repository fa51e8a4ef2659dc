//! Tests on random topologies: replicas are in separate domains, servers fill evenly, and little data moves when a
//! server is added or removed.

use crate::*;
use std::time::Instant; // Tests may read the clock.
use types::CsId;
use types::rng::Rng;

const CHUNK: u64 = 64 << 20;

struct Place {
    site: [String; 4],
    server: Server,
}

/// Generates a random hierarchy of rooms, rows, racks, hosts and disks of varying sizes.
fn topology(rng: &mut Rng) -> Vec<Place> {
    let mut all = vec![];
    let (rooms, rows, racks) = (1 + rng.scaled_below(2), 1 + rng.scaled_below(2), 1 + rng.scaled_below(3));
    let hosts = 1 + rng.scaled_below(4);
    for room in 0..rooms {
        for row in 0..rows {
            for rack in 0..racks {
                for host in 0..1 + rng.scaled_below(hosts) {
                    for _ in 0..1 + rng.scaled_below(3) {
                        let site = [room, row, rack, host].map(|n| n.to_string());
                        let capacity = CHUNK * (150 + rng.scaled_below(450));
                        let cs = CsId(1025 + all.len() as u32);
                        all.push(Place { site, server: Server { cs, capacity, used: 0 } });
                    }
                }
            }
        }
    }
    all
}
fn table(all: &[Place]) -> Table {
    Table::new(all.iter().map(|p| ([&*p.site[0], &*p.site[1], &*p.site[2], &*p.site[3]], p.server)))
}
fn domains(all: &[Place], d: Domain) -> usize {
    let t = table(all);
    let mut seen: Vec<u32> = (0..t.len()).map(|i| t.domain(d, i)).collect();
    seen.dedup();
    seen.len()
}
/// Returns the bytes that fit with each replica in a separate domain. The k largest domains hold at most k replicas of
/// each chunk, so the other domains must hold the rest.
fn usable_capacity(all: &[Place], d: Domain, replicas: usize) -> u64 {
    let t = table(all);
    let mut parts = vec![0u64; domains(all, d)];
    for i in 0..t.len() {
        parts[t.domain(d, i) as usize] += t.server(i).capacity;
    }
    parts.sort_unstable_by(|a, b| b.cmp(a));
    let by = |k: usize| parts[k..].iter().sum::<u64>() / (replicas - k) as u64 * replicas as u64;
    (0..replicas).map(by).min().unwrap_or(0)
}
fn capacity(all: &[Place]) -> u64 {
    all.iter().map(|p| p.server.capacity).sum()
}
fn server(all: &mut [Place], cs: CsId) -> &mut Server {
    &mut all.iter_mut().find(|p| p.server.cs == cs).unwrap().server
}
/// Places chunks until `bytes` are used. The table is refreshed after every hundredth of the chunks, to model stale
/// reports.
fn fill(all: &mut [Place], chunks: &mut Vec<Vec<CsId>>, replicas: usize, d: Domain, bytes: u64, rng: &mut Rng) {
    let many = (bytes / CHUNK / replicas as u64) as usize;
    let possible = domains(all, d).min(replicas);
    let mut t = table(all);
    for k in 0..many {
        if k % (many / 100).max(1) == 0 {
            t = table(all);
        }
        let full = |all: &[Place], cs: CsId| {
            let s = all.iter().find(|p| p.server.cs == cs).unwrap().server;
            s.used + CHUNK > s.capacity
        };
        let to = t.choose(replicas, d, &[], |cs| !full(all, cs), rng.scaled_below(u64::MAX));
        assert_eq!(to.len(), replicas.min(all.len()));
        let own = (0..to.len()).filter(|i| t.is_spread(d, &[&to[..*i], &to[*i..=*i]].concat())).count();
        assert!(own >= possible, "{own} of {possible} domains are used");
        to.iter().for_each(|cs| server(all, *cs).used += CHUNK);
        chunks.push(to);
    }
}
/// Returns the largest deviation from the balanced distribution, as a fraction of the server's capacity.
fn imbalance(all: &[Place], d: Domain, replicas: usize) -> f64 {
    let t = table(all);
    let level = Balance::new(&t, d, replicas);
    let off = |i: usize| (t.server(i).used as f64 - level.share(i) as f64).abs() / t.server(i).capacity as f64;
    (0..t.len()).map(off).fold(0.0, f64::max)
}

#[test]
fn replicas_are_spread_and_servers_fill_evenly() {
    let (mut tried, mut worst) = (0, 0f64);
    for seed in 0..1500 {
        let mut rng = Rng::new(seed);
        let mut all = topology(&mut rng);
        let (d, replicas) = (DOMAINS[rng.scaled_below(5) as usize], 1 + rng.scaled_below(3) as usize);
        // With fewer domains than replicas, some domains must hold two, and no balance is guaranteed.
        if domains(&all, d) < replicas {
            continue;
        }
        // Fill no more than fits with each replica in a separate domain.
        let half = capacity(&all) / 2;
        let fits = usable_capacity(&all, d, replicas) / 10 * 9;
        fill(&mut all, &mut vec![], replicas, d, half.min(fits), &mut rng);
        let off = imbalance(&all, d, replicas);
        assert!(off <= 0.05, "seed {seed}: imbalance {off} with {replicas} replicas by {d:?}");
        worst = worst.max(off);
        tried += 1;
    }
    println!("placement: {tried} topologies: replicas spread, imbalance at most {worst:.4} of a server's capacity");
}

/// Moves replicas until the servers are balanced and returns the bytes moved.
fn rebalance(all: &mut [Place], chunks: &mut [Vec<CsId>], replicas: usize, d: Domain, rng: &mut Rng) -> u64 {
    let mut moved = 0;
    for _ in 0..20 {
        let before = moved;
        for members in chunks.iter_mut() {
            let t = table(all);
            let level = Balance::new(&t, d, replicas);
            let replicas = Replicas { members, kept: None, bytes: &|_| CHUNK };
            let Some((from, to)) = t.rebalance(&level, d, replicas, |_| true, rng.scaled_below(u64::MAX)) else {
                continue;
            };
            let kept = members.iter().filter(|cs| **cs != from).copied();
            let new: Vec<CsId> = kept.chain([to]).collect();
            assert!(t.is_spread(d, &new) || !t.is_spread(d, members), "a move put two replicas in one domain");
            *members = new;
            server(all, from).used -= CHUNK;
            server(all, to).used += CHUNK;
            moved += CHUNK;
        }
        if moved == before {
            break;
        }
    }
    moved
}

/// Returns the bytes that the domains would lack even if each took all replicas of the server `gone` that it may have.
fn unavoidable_moves(all: &[Place], chunks: &[Vec<CsId>], gone: Server, replicas: usize, d: Domain) -> u64 {
    let (t, mut with_all_data) = (table(all), table(all));
    with_all_data.reserve(all[0].server.cs, gone.used);
    let level = Balance::new(&with_all_data, d, replicas);
    let lack = |slots: &[usize]| {
        let is_inside = |cs: &CsId| t.position(*cs).is_some_and(|i| slots.contains(&i));
        let most = chunks.iter().filter(|members| members.contains(&gone.cs) || members.iter().any(is_inside)).count();
        slots.iter().map(|i| level.share(*i)).sum::<u64>().saturating_sub(most as u64 * CHUNK)
    };
    Vec::from_iter(0..t.len()).chunk_by(|a, b| t.domain(d, *a) == t.domain(d, *b)).map(lack).sum()
}

#[test]
fn little_data_moves_when_a_server_is_added_or_removed() {
    let (mut tried, mut worst, mut missed) = (0, [0f64; 2], vec![]);
    // An optimized build is fast enough for many more seeds.
    for seed in 0..if cfg!(debug_assertions) { 60 } else { 1500 } {
        let mut rng = Rng::new(seed);
        let mut all = topology(&mut rng);
        let (d, replicas) =
            ([Domain::Disk, Domain::Host][rng.scaled_below(2) as usize], 1 + rng.scaled_below(3) as usize);
        if domains(&all, d) < replicas + 2 {
            continue;
        }
        tried += 1;
        let mut chunks = vec![];
        let bytes = (capacity(&all) / 2).min(usable_capacity(&all, d, replicas) / 2);
        fill(&mut all, &mut chunks, replicas, d, bytes, &mut rng);
        // Add a server on a new host.
        let cs = CsId(5000);
        let site = ["0", "0", "0", "new"].map(String::from);
        let volume = capacity(&all) / all.len() as u64;
        all.push(Place { site, server: Server { cs, capacity: volume, used: 0 } });
        let t = table(&all);
        let level = Balance::new(&t, d, replicas);
        let least = level.share(t.position(cs).unwrap());
        let moved = rebalance(&mut all, &mut chunks, replicas, d, &mut rng);
        let came = [moved as f64 / least as f64, imbalance(&all, d, replicas)];
        // Remove a server. Its replicas must move, but hardly any others.
        let gone = all.remove(rng.scaled_below(all.len() as u64) as usize).server;
        let (mut made, least) = (0, gone.used + unavoidable_moves(&all, &chunks, gone, replicas, d));
        for members in chunks.iter_mut().filter(|m| m.contains(&gone.cs)) {
            members.retain(|cs| *cs != gone.cs);
            let to = table(&all).choose(1, d, members, |_| true, rng.scaled_below(u64::MAX));
            to.iter().for_each(|cs| server(&mut all, *cs).used += CHUNK);
            members.extend(to);
            made += CHUNK;
        }
        assert_eq!(made, gone.used);
        let moved = rebalance(&mut all, &mut chunks, replicas, d, &mut rng);
        let went = [(made + moved) as f64 / least as f64, imbalance(&all, d, replicas)];
        for (what, [times, off]) in [("added", came), ("removed", went)] {
            worst = [worst[0].max(times), worst[1].max(off)];
            if times > 1.1 || off > 0.05 {
                missed.push(format!(
                    "seed {seed}, server {what}: moved {times:.3} times the minimum, imbalance {off:.4}"
                ));
            }
        }
    }
    assert!(tried > 20);
    let ([times, off], n) = (worst, missed.len());
    println!(
        "placement: added and removed a server in {tried} topologies: moved at most {times:.3} times the \
         minimum, imbalance {off:.4}; {n} missed"
    );
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn domain_violations_are_detected() {
    let site = |host| ["0", "0", "0", host];
    let of = |n, capacity, used| Server { cs: CsId(n), capacity: CHUNK * capacity, used: CHUNK * used };
    let t = Table::new([
        (site("a"), of(1, 100, 0)),
        (site("a"), of(2, 100, 0)),
        (site("b"), of(3, 10, 9)),
        (["0", "0", "1", "a"], of(4, 0, 0)),
    ]);
    assert!(t.is_spread(Domain::Host, &[CsId(1), CsId(3)]) && !t.is_spread(Domain::Host, &[CsId(1), CsId(2)]));
    assert!(t.is_spread(Domain::Host, &[CsId(1), CsId(4)]), "hosts with the same name in different racks are distinct");
    assert!(!t.is_spread(Domain::Room, &[CsId(1), CsId(4)]));
    for seed in 0..100 {
        let two = t.choose(2, Domain::Host, &[], |_| true, seed);
        assert!(two.contains(&CsId(3)), "the small host must receive a replica: {two:?}");
        assert_eq!(t.choose(1, Domain::Host, &[CsId(1)], |_| true, seed), [CsId(3)]);
        assert_eq!(
            t.choose(1, Domain::Host, &[CsId(1), CsId(3)], |_| true, seed),
            [CsId(2)],
            "sharing a host is better than no replica"
        );
        assert_eq!(t.choose(1, Domain::Host, &[CsId(1)], |cs| cs != CsId(3), seed), [CsId(2)]);
        assert_eq!(t.choose(3, Domain::Room, &[], |_| true, seed).len(), 3);
        assert!(
            t.choose(9, Domain::Disk, &[CsId(1), CsId(2), CsId(3)], |_| true, seed).is_empty(),
            "server 4 has no capacity"
        );
    }
    assert!(Table::new([]).choose(3, Domain::Host, &[], |_| true, 1).is_empty());
}

#[test]
#[expect(clippy::disallowed_methods, reason = "placement never reads a clock, but this test times it")]
fn a_choice_among_ten_thousand_servers_is_quick() {
    let sites: Vec<[String; 4]> =
        (0..1000).map(|h| [h / 500, h / 100, h / 20, h].map(|n: u32| n.to_string())).collect();
    let of = |n: u32| Server { cs: CsId(n), capacity: CHUNK << (8 + n % 4), used: CHUNK * u64::from(n % 100) };
    let site = |n: u32| {
        let s = &sites[n as usize / 10];
        [&*s[0], &*s[1], &*s[2], &*s[3]]
    };
    let t = Table::new((0..10_000).map(|n| (site(n), of(n))));
    for d in DOMAINS {
        let begun = Instant::now();
        for seed in 0..2000 {
            assert_eq!(t.choose(3, d, &[], |_| true, seed).len(), 3);
        }
        let each = begun.elapsed() / 2000;
        println!("placement: {each:?} for three replicas by {d:?}");
        assert!(
            each.as_micros() < 500,
            "{d:?}: {each:?}; a shared machine may be ten times slower than the limit of 50 µs"
        );
    }
}

#[test]
fn spread_counts_distinct_domains() {
    let host = |n: u32, used: u64| {
        let server = Server { cs: CsId(1025 + n), capacity: 100 << 20, used: used << 20 };
        (
            [
                "",
                "",
                "",
                if n < 2 {
                    "a"
                } else if n < 3 {
                    "b"
                } else {
                    "c"
                },
            ],
            server,
        )
    };
    let t = Table::new([host(0, 10), host(1, 20), host(2, 90), host(3, 5)]);
    let [a, a2, b, c] = [0, 1, 2, 3].map(|n| CsId(1025 + n));
    let stranger = CsId(9);
    assert_eq!(
        [&[a, a2, b][..], &[a, b, c], &[a, a2], &[a, a2, stranger]].map(|m| t.spread(Domain::Host, m)),
        [2, 3, 1, 2]
    );
    let l = Balance::new(&t, Domain::Host, 2);
    assert_eq!(t.fullest(&l, &[a, b, c]), Some(b));
    assert_eq!(t.fullest(&l, &[stranger]), None);
}

/// Returns a server on a host of its own. The sizes are in chunks.
fn host(number: u32, capacity: u64, used: u64) -> Place {
    Place {
        site: ["0", "0", "0", &number.to_string()].map(String::from),
        server: Server { cs: CsId(number), capacity: capacity * CHUNK, used: used * CHUNK },
    }
}

#[test]
fn a_full_server_is_relieved_although_no_other_is_far_below_its_share() {
    // Many half-empty servers, one much larger server, and servers that are about as full.
    for (others, capacity, used, moves) in [(19, 1000, 500, 150), (1, 100_000, 0, 150), (19, 1000, 930, 0)] {
        let mut all = vec![host(0, 1000, 950)];
        all.extend((1..=others).map(|number| host(number, capacity, used)));
        assert_eq!(Balance::new(&table(&all), Domain::Host, 1).total_deficit(), moves * CHUNK);
        let mut chunks = vec![vec![CsId(0)]; 950];
        assert_eq!(rebalance(&mut all, &mut chunks, 1, Domain::Host, &mut Rng::new(1)), moves * CHUNK, "{others}");
    }
}

#[test]
fn a_new_server_of_a_large_cluster_is_filled() {
    let mut all = Vec::from_iter((0..300).map(|number| host(number, 100, 50)));
    let mut chunks = Vec::from_iter(all.iter().map(|place| vec![place.server.cs]));
    all.push(host(300, 100, 0));
    assert_eq!(rebalance(&mut all, &mut chunks, 1, Domain::Host, &mut Rng::new(1)), 47 * CHUNK);
}

#[test]
fn a_chunk_that_is_larger_than_the_imbalance_stays() {
    for (count, moves) in [(1, 0), (2, 1), (3, 1)] {
        let (mut all, mut chunks) = ([host(1, 8, count), host(2, 8, 0)], vec![vec![CsId(1)]; count as usize]);
        assert_eq!(rebalance(&mut all, &mut chunks, 1, Domain::Host, &mut Rng::new(1)), moves * CHUNK, "{count}");
    }
}
