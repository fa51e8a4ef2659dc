//! Tests that the store takes on a format only when the leader allows it.

use crate::harness::{World, ms};
use wire::settings::{STORE_UPGRADE, WRITE_INTENTS};

#[test]
fn the_format_follows_the_feature_level() {
    let mut world = World::new(&[1025]);
    for (hints, format) in [
        (&[][..], 1),
        (&[(STORE_UPGRADE, "4")], 2),
        // This is what a leader of release 0.4 sends.
        (&[(STORE_UPGRADE, "1"), (WRITE_INTENTS, "1")], 4),
        (&[(STORE_UPGRADE, "17"), (WRITE_INTENTS, "1")], 4),
        (&[(STORE_UPGRADE, "18"), (WRITE_INTENTS, "1")], 5),
    ] {
        world.settings = hints.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        world.run(ms(3000));
        assert_eq!(world.node(1025).store().format_version(), format, "{hints:?}");
    }
}
