//! Golden-file tests: scripted scenarios of one node, written as commands and their expected output.
//!
//! ```text
//! cargo test --test scenarios               compares the output
//! UPDATE=1 cargo test --test scenarios      writes the output into the scripts; review the diff
//! ```
//!
//! A script consists of blocks: a command, `---`, its output and a blank line. Indented lines continue the command with
//! its manifest, and lines that start with `#` are comments. Names that contain hashes are replaced by short ones:
//! `web-A` and `web-B` are the ReplicaSets of `web` in order of appearance, and `web-A-1` is the first pod of the
//! first. The commands are described at `Scenario::execute`.

mod failing;
mod first_status;
#[path = "../harness/mod.rs"]
mod harness;
mod names;
mod placing;
mod scenario;
mod script;
mod show;
mod visits;
mod why;
mod why_paths;
mod why_workloads;
mod writes;

use std::path::PathBuf;

/// Generates a test for each script, and one that checks that the list is complete.
macro_rules! scripts {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            script::check(&dir().join(concat!(stringify!($name), ".txt")));
        })*

        #[test]
        fn every_script_is_a_test() {
            let mut found: Vec<_> = std::fs::read_dir(dir()).unwrap().map(|f| f.unwrap().file_name()).collect();
            found.sort();
            let mut known = [$(concat!(stringify!($name), ".txt")),*];
            known.sort_unstable();
            assert_eq!(found, known);
        }
    };
}

scripts! {
    adoption_after_restart
    crash_loop
    cron_job
    daemon_set
    docker_down_and_up
    garbage_collection
    graceful_deletion
    image_that_is_not_there
    namespace_deletion
    readiness_moves_endpoints
    rollout
    stateful_set
    unschedulable_pod_gets_room
}

fn dir() -> PathBuf {
    PathBuf::from("tests/scenarios/node")
}
