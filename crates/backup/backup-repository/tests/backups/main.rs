//! Tests the repository through its public interface. The ignored tests are soak tests.

#[path = "../../../backup-target/tests/targets/contract.rs"]
mod contract;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../../backup-target/tests/targets/mock.rs"]
mod mock;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../../../../tests/testkit/src/prerequisite.rs"]
mod prerequisite;
#[path = "../../../../../tests/testkit/src/seeds.rs"]
mod selected_seeds;

mod damage;
mod directories;
mod disk;
mod errors;
mod fixture;
mod golden;
mod healing;
mod images;
mod locks;
mod read_back;
mod restic;
mod scale;
mod scheduler;
mod seeded;
mod servers;
