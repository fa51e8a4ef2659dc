//! The manual's command lines, in order and with ASCII dashes. Uppercase placeholders are filled in, except for
//! `MOUNTPOINT`, which is used as a literal directory name.

/// One command line and its expected result.
pub struct Line {
    pub host: usize,
    pub text: &'static str,
    /// Input to type at password prompts.
    pub answers: &'static str,
    /// Text that the output must contain.
    pub expected: &'static str,
    /// Whether this is the first command on its host that has to discover the cluster.
    pub discovers: bool,
    /// Whether the command may be retried until it succeeds.
    pub retry: bool,
}

const fn on(host: usize, text: &'static str, expected: &'static str) -> Line {
    Line { host, text, answers: "", expected, discovers: false, retry: false }
}
const fn interactive(host: usize, text: &'static str, answers: &'static str) -> Line {
    Line { answers, ..on(host, text, "") }
}

/// The commands from the manual.
pub const LINES: [Line; 26] = [
    interactive(1, "pstorage -c testcl make-mds -I -p -a 192.168.0.1 -r /var/lib/pstorage/mds", "secret\nsecret"),
    on(1, "service pstorage-mdsd start", ""),
    Line { discovers: true, ..interactive(2, "pstorage -c testcl auth-node", "secret") },
    on(2, "pstorage -c testcl make-mds -a 192.168.0.2 -r /var/lib/pstorage/mds", "service pstorage-mdsd start"),
    on(2, "service pstorage-mdsd start", ""),
    Line { discovers: true, ..interactive(3, "pstorage -c testcl auth-node", "secret") },
    on(3, "pstorage -c testcl make-mds -a 192.168.0.3 -r /var/lib/pstorage/mds", "service pstorage-mdsd start"),
    on(3, "service pstorage-mdsd start", ""),
    on(1, "pstorage -c testcl make-cs -r /var/lib/pstorage/cs", "service pstorage-csd start"),
    on(1, "service pstorage-csd start", ""),
    on(2, "pstorage -c testcl make-cs -r /var/lib/pstorage/cs", "service pstorage-csd start"),
    on(2, "service pstorage-csd start", ""),
    on(3, "pstorage -c testcl make-cs -r /var/lib/pstorage/cs", "service pstorage-csd start"),
    on(3, "service pstorage-csd start", ""),
    on(1, "pstorage set-attr -p -R / replicas=3:2", ""),
    on(1, "mkdir -p MOUNTPOINT", ""),
    on(1, "pstorage-mount -c testcl MOUNTPOINT", ""),
    on(2, "mkdir -p MOUNTPOINT", ""),
    on(2, "pstorage-mount -c testcl MOUNTPOINT", ""),
    on(3, "mkdir -p MOUNTPOINT", ""),
    on(3, "pstorage-mount -c testcl MOUNTPOINT", ""),
    on(1, "date > MOUNTPOINT/test", ""),
    on(2, "cat MOUNTPOINT/test", "20"),
    interactive(1, "pstorage -c testcl auth-node --change-password", "other secret\nother secret"),
    on(4, "host -t SRV _pstorage._tcp.my-cluster", "has SRV record 0 1 2510 s3.pstorage.test."),
    on(4, "host -t SRV _pstorage._tcp.my-second-cluster.pstorage.test", "has SRV record 0 1 2510 s2.pstorage.test."),
];

/// Commands that are not in the manual, but that an operator would try next.
pub const FOLLOW_UP: [Line; 10] = [
    on(3, "cat MOUNTPOINT/test", "20"),
    Line { retry: true, ..on(3, "pstorage -c testcl status", "chunks have all their replicas") },
    Line { retry: true, ..on(3, "pstorage -c testcl status", ", replicas 3:2") },
    on(3, "pstorage get-event", "the password was changed"),
    on(2, "pstorage stat", "MDS nodes: 3 of 3"),
    on(2, "pstorage list-services", "/var/lib/pstorage/cs"),
    on(2, "pstorage set-config mds.alloc.fill_margin=40", "mds.alloc.fill_margin = 40"),
    // The setting must be visible on other hosts.
    on(3, "pstorage get-config mds.alloc.fill_margin", "40"),
    on(1, "pstorage make-report -o report.tar.gz", "report.tar.gz"),
    // No file in the report may contain the password or the host's private key.
    on(
        1,
        "set -e; tar -xzf report.tar.gz; sed -n 's/^private //p' /etc/pstorage/clusters/testcl/auth_digest.key > keys; \
         echo 'other secret' >> keys; test $(wc -l < keys) -gt 1; test -s pstorage-testcl-host1/events.json; \
         ! grep -raqFf keys pstorage-testcl-host1 && echo none",
        "none",
    ),
];

/// The bootstrap list from the manual's discovery page.
pub const LIST: &str = "# comment\n192.168.0.1:2510, 192.168.0.2:2510\n192.168.0.3:2510\n";

/// Records for the overview page's cluster, to be added to the manual's example zone.
pub const TESTCL: &str = "host1 A 192.168.0.1
host2 A 192.168.0.2
host3 A 192.168.0.3
_pstorage._tcp.testcl SRV 0 1 2510 host1
_pstorage._tcp.testcl SRV 0 1 2510 host2
_pstorage._tcp.testcl SRV 0 1 2510 host3
";
