//! Cuts the power at random points of a random workload.

use super::*;

/// Returns how many images had a transaction in doubt that was kept, and how many had one that was lost.
fn run(seed: u64, images: usize) -> [usize; 2] {
    let (mut random, mut fixture, mut counts) = (Rng::new(seed), Fixture::new(60), [0, 0]);
    // The model after each transaction.
    let mut history = BTreeMap::from([(fixture.store.durable(), Model::new())]);
    let mut taken = 0;
    while taken < images {
        match random.below(40) {
            0 | 1 if fixture.store.catalog().snapshots.len() < 6 => fixture.snapshot(),
            2 if !fixture.model.is_empty() => {
                let index = random.below(fixture.model.len() as u64) as usize;
                fixture.delete(*fixture.model.keys().nth(index).unwrap());
            }
            3 => fixture.now = fixture.now + Nanos::from_millis(400),
            4..8 => _ = (0..8).try_for_each(|_| fixture.store.reclaim().map(drop)),
            8..20 => {
                let result = fixture.preserve(random.below(CHUNKS), random.below(8) as u8 * 30);
                if result == Err(Stall::Full) && fixture.disk.size < 1 << 20 {
                    fixture.disk.size += 17 * u64::from(CHUNK);
                    fixture.store.grow(fixture.disk.size);
                }
            }
            _ => _ = fixture.step(random.below(64)),
        }
        history.insert(fixture.store.ticket(), fixture.model.clone());
        if fixture.disk.is_flushed() || !random.one_in(3) {
            continue;
        }
        taken += 1;
        // A crash of the process alone leaves the unflushed writes for a later power failure.
        let mut image = if random.one_in(5) { fixture.disk.clone() } else { fixture.disk.crash_image(&mut random) };
        assert_eq!(check(&mut image, true).unwrap().problems, [], "seed {seed}");
        let recovered = Fixture::open(image).unwrap();
        let (durable, found) = (fixture.store.durable(), recovered.store.durable());
        assert!(found == durable || found == durable + 1, "seed {seed}: transaction {found} after {durable}");
        assert_eq!(&recovered.model, history.range(..=found).next_back().unwrap().1, "seed {seed}");
        if fixture.store.ticket() > durable {
            counts[usize::from(found == durable)] += 1;
        }
        if random.one_in(30) {
            history = BTreeMap::from([(found, recovered.model.clone())]);
            fixture = recovered;
        }
    }
    counts
}

fn run_seeds(seeds: u64) {
    let counts = (0..seeds).map(|seed| run(seed, 250)).fold([0, 0], |sum, one| [sum[0] + one[0], sum[1] + one[1]]);
    println!("{} images; transactions in doubt: {} kept, {} lost", seeds * 250, counts[0], counts[1]);
    assert!(counts.iter().all(|count| *count as u64 > seeds));
}

#[test]
fn crash_images_recover_to_a_committed_state() {
    run_seeds(6);
}

#[test]
#[ignore = "a soak test"]
fn many_crash_images_recover_to_a_committed_state() {
    run_seeds(80);
}
