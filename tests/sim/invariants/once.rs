//! Invariant: a container is not started while its previous instance is still running.

use skein_kubelet::fake::FakeRuntime;

pub const NAME: &str = "no container runs twice";

pub fn check(docker: &FakeRuntime) -> Result<(), String> {
    match docker.overlaps().first() {
        Some(overlap) => Err(format!("{NAME}: {overlap}")),
        None => Ok(()),
    }
}
