//! Settings of a cluster: numbers by name that people may change while it runs. The group keeps those that were set, and tells whoever has
//! to know.

/// One of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Setting {
    /// Its name: who acts on it, a dot, and what it is about.
    pub name: &'static str,
    /// What counts as long as nobody has set it.
    pub usual: u64,
    /// Least and most.
    pub range: (u64, u64),
    /// What it says, in a sentence.
    pub what: &'static str,
}

/// How much metadata servers say.
pub const MDS_LOG: Setting = Setting {
    name: "mds.log.level",
    usual: 0,
    range: (0, 4),
    what: "What metadata servers log: 1 starts and failures, 2 what happens, 3 also their load, 4 also every message. 0 = as each was started.",
};
/// How much chunk servers say.
pub const CS_LOG: Setting = Setting {
    name: "cs.log.level",
    usual: 0,
    range: (0, 4),
    what: "What chunk servers log: 1 starts and failures, 2 what happens, 3 also their load, 4 also every message. 0 = as each was started.",
};
/// How much mounts say.
pub const CLIENT_LOG: Setting = Setting {
    name: "client.log.level",
    usual: 0,
    range: (0, 4),
    what: "What mounts log: 1 starts and failures, 2 what happens, 3 also their load, 4 also every message. 0 = level 2.",
};
/// Room that is kept, in percent.
pub const FILL_MARGIN: Setting = Setting {
    name: "mds.alloc.fill_margin",
    usual: 5,
    range: (1, 50),
    what: "Percent of each chunk server's space that new copies leave free.",
};
/// The same in MiB.
pub const FREE_MARGIN: Setting = Setting {
    name: "mds.alloc.free_space_margin",
    usual: 0,
    range: (0, 1 << 30),
    what: "MiB that they leave free, if that is more.",
};
/// Whether tiers spill.
pub const STRICT_TIER: Setting = Setting {
    name: "mds.alloc.strict_tier",
    usual: 0,
    range: (0, 1),
    what: "1 = copies go to their file's tier only. 0 = to other tiers while that one has no place, and back later.",
};
/// How fast copies are made.
pub const LATENCY_GROWTH: Setting = Setting {
    name: "mds.recovery.latency_growth",
    usual: 100,
    range: (0, 10_000),
    what: "Percent by which the 99th percentile of clients' latency may grow while copies are made. 0 = no limit.",
};
/// How long removed chunks are kept.
pub const TRASH_HOURS: Setting = Setting {
    name: "cs.trash.hours",
    usual: 168,
    range: (0, 87_600),
    what: "Hours that a chunk server keeps chunks of removed files, unless it needs their room. 0 = not at all.",
};
const fn paused(name: &'static str) -> Setting {
    Setting {
        name,
        usual: 0,
        range: (0, 1),
        what: "1 = this background job rests: `jobs pause` and `jobs resume` set it.",
    }
}
/// Whether background jobs rest, in the order of [`Job::ALL`](crate::jobs::Job::ALL).
pub const PAUSED: [Setting; 6] = [
    paused("mds.pause.replicate"),
    paused("mds.pause.release"),
    paused("mds.pause.relocate"),
    paused("mds.pause.balance"),
    paused("mds.pause.trim"),
    paused("cs.pause.scrub"),
];
/// When a chunk server is offline.
pub const OFFLINE: Setting = Setting {
    name: "mds.wd.offline_tout",
    usual: 300_000,
    range: (5_000, 7 * 86_400_000),
    what: "Milliseconds without an answer after which the copies of a chunk server are made anew elsewhere.",
};
/// When a restart is no restart any more.
pub const RESTART: Setting = Setting {
    name: "mds.wd.restart_tout",
    usual: 60_000,
    range: (0, 86_400_000),
    what: "Milliseconds that a chunk server may be away before others get whole copies of what was written meanwhile. Last copies do not wait.",
};
/// When people have to look first.
pub const OFFLINE_HOSTS: Setting = Setting {
    name: "mds.wd.max_offline_cs_hosts",
    usual: 2,
    range: (0, 100_000),
    what: "If chunk servers on more hosts than this are offline, nothing is made anew for it: it may be the network. 0 = any number.",
};
/// How often all data is looked at.
pub const SCRUB_DAYS: Setting = Setting {
    name: "cs.scrub.days",
    usual: 0,
    range: (0, 3650),
    what: "Days in which a chunk server looks at everything it holds. 0 = as each server's own description says.",
};

/// All of them, by name.
pub const ALL: [Setting; 18] = [
    CLIENT_LOG,
    CS_LOG,
    PAUSED[5],
    SCRUB_DAYS,
    TRASH_HOURS,
    FILL_MARGIN,
    FREE_MARGIN,
    STRICT_TIER,
    MDS_LOG,
    PAUSED[3],
    PAUSED[1],
    PAUSED[2],
    PAUSED[0],
    PAUSED[4],
    LATENCY_GROWTH,
    OFFLINE_HOSTS,
    OFFLINE,
    RESTART,
];

impl Setting {
    /// The one of that name.
    pub fn named(name: &str) -> Option<&'static Setting> {
        ALL.iter().find(|s| s.name == name)
    }
    /// A value as people write it. Err says what it may be.
    pub fn read(&self, text: &str) -> Result<u64, String> {
        let (least, most) = self.range;
        let value = text.trim().parse().ok().filter(|v| (least..=most).contains(v));
        value.ok_or_else(|| format!("`{text}`: `{}` is a whole number from {least} to {most}", self.name))
    }
    /// Of those that were set.
    pub fn of<'a>(&self, set: impl IntoIterator<Item = &'a (String, String)>) -> u64 {
        let value = set.into_iter().find(|(name, _)| name == self.name);
        value.and_then(|(_, text)| self.read(text).ok()).unwrap_or(self.usual)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_what_they_say() {
        assert!(ALL.windows(2).all(|w| w[0].name < w[1].name), "sorted, each once");
        for s in &ALL {
            assert_eq!((Setting::named(s.name), s.read(&s.usual.to_string())), (Some(s), Ok(s.usual)));
            assert!(s.read(&(s.range.1 + 1).to_string()).is_err() && s.read("-1").is_err() && s.read("").is_err());
            assert!(s.what.ends_with('.'));
        }
        let set = [("mds.wd.offline_tout".to_string(), "9000".to_string()), (FILL_MARGIN.name.into(), "99".into())];
        assert_eq!((OFFLINE.of(&set), FILL_MARGIN.of(&set), SCRUB_DAYS.of(&set)), (9000, 5, 0));
    }
}
