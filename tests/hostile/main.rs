//! Hostile-input tests: feeds the real receive path what a buggy or malicious member, a broken disk or a bad client may
//! send.
//!
//! `mutants` mutates a well-behaved member's records before signing them. `named` has every input that was ever found
//! to be harmful. `corpora` replays the fuzzing corpora. Everything but the corpus replay runs in a separate process
//! with a memory limit, so that crashes, hangs and excessive allocations are detected.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../harness/config.rs"]
mod config;
mod corpora;
mod craft;
mod member;
mod mutants;
mod named;
#[path = "../harness/sample.rs"]
mod sample;
mod victim;

use std::path::PathBuf;
use std::process::Command;

/// The address space limit of a test subprocess, in KiB.
const MAX_ADDRESS_SPACE_KIB: usize = 1 << 20;

/// Runs one of this binary's ignored tests in a subprocess and prints its output.
fn run_in_subprocess(test: &str, frames: usize) {
    let me = std::env::current_exe().unwrap();
    let command =
        format!("ulimit -v {MAX_ADDRESS_SPACE_KIB} && exec {} {test} --exact --ignored --nocapture", me.display());
    let env_vars = [("FRAMES", &*frames.to_string()), ("RUST_BACKTRACE", "1")];
    let output = Command::new("sh").args(["-c", &command]).envs(env_vars).output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    print!("{out}");
    assert!(output.status.success() && out.contains("1 passed"), "{test}: {}\n{err}", output.status);
    // Input that makes Automerge panic must be rejected silently, without log output or a backtrace.
    assert_eq!(err, "", "nothing is written to stderr");
}

/// Returns the number of frames that the parent process requested.
fn frames() -> usize {
    sample::number("FRAMES").map_or(1_000, |frames| usize::try_from(frames).unwrap())
}

/// Returns the corpus directory of a fuzz target.
fn corpus(target: &str) -> PathBuf {
    PathBuf::from("tests/fuzz/corpus").join(target)
}

#[test]
fn thirty_thousand_mutated_frames_do_no_harm() {
    run_in_subprocess("mutants::child", 30_000);
}

#[test]
#[ignore = "long: a million frames"]
fn long_a_million_mutated_frames_do_no_harm() {
    // A sample would stay below the memory limit despite a leak.
    run_in_subprocess("mutants::child", 1_000_000);
}

#[test]
fn mutants_of_every_corpus_do_no_harm() {
    run_in_subprocess("corpora::child", 300);
}

#[test]
#[ignore = "long: four million mutants"]
fn long_millions_of_mutants_of_every_corpus_do_no_harm() {
    run_in_subprocess("corpora::child", sample::size(200_000));
}

#[test]
fn known_harmful_inputs_do_no_harm() {
    run_in_subprocess("named::child", 0);
}
