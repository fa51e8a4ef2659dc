//! Counts something for each record. Merges visit the records in random order, so consecutive ones share an entry of the tree.

use std::collections::BTreeMap;

const GROUP_LEN: u64 = u64::BITS as u64;

struct Group {
    /// A bit for each count that is not zero.
    used: u64,
    counts: Box<[u32; GROUP_LEN as usize]>,
}

#[derive(Default)]
pub(super) struct RecordCounts(BTreeMap<u64, Group>);

impl RecordCounts {
    pub fn add(&mut self, record: u64) {
        let (number, at) = (record / GROUP_LEN, (record % GROUP_LEN) as usize);
        let group = self.0.entry(number).or_insert_with(|| Group { used: 0, counts: Box::new([0; _]) });
        group.used |= 1 << at;
        group.counts[at] += 1;
    }

    /// Reverses one [`Self::add`].
    pub fn remove(&mut self, record: u64) {
        let (number, at) = (record / GROUP_LEN, (record % GROUP_LEN) as usize);
        let group = self.0.get_mut(&number).expect("the record has been counted");
        group.counts[at] = group.counts[at].checked_sub(1).expect("the record has been counted");
        if group.counts[at] == 0 {
            group.used &= !(1 << at);
        }
        if group.used == 0 {
            self.0.remove(&number);
        }
    }

    /// Returns the lowest record whose count is not zero.
    pub fn oldest(&self) -> Option<u64> {
        self.0.first_key_value().map(|(number, group)| number * GROUP_LEN + u64::from(group.used.trailing_zeros()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_record_is_that_of_a_plain_list() {
        let mut records = Vec::from_iter((0..1000).map(|n| n * n % 331 + n % 2 * (1 << 40)));
        let mut counts = RecordCounts::default();
        records.iter().for_each(|record| counts.add(*record));
        while let Some(record) = records.pop() {
            counts.remove(record);
            assert_eq!(counts.oldest(), records.iter().copied().min());
        }
        assert!(counts.0.is_empty());
    }
}
