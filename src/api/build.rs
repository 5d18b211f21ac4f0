//! Records the commit of a release build, for `/version`.
//!
//! A development build names no commit, or each commit would compile this crate and all above it again.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::env;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

/// `git archive` replaces this placeholder with the commit.
const ARCHIVED_COMMIT: &str = "$Format:%H$";
/// Git's id for no commit.
const NULL_COMMIT: &str = "0000000000000000000000000000000000000000";
/// The variable in which `testnet/cargo` names the checkout, since it builds a copy without `.git`.
const CHECKOUT: &str = "SKEIN_CHECKOUT";

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_DATE_EPOCH");
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    if is_release {
        watch_checkout();
    }
    // The commit's date keeps builds reproducible. A source archive has none.
    let commit_time = || git(&["log", "-1", "--format=%ct"]).filter(|_| is_release);
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
    let time = env::var("SOURCE_DATE_EPOCH").ok().or_else(commit_time);
    println!("cargo::rustc-env=SKEIN_BUILD_TIME={}", time.unwrap_or_else(now));
    let (commit, tree_state) = if is_release { source() } else { (NULL_COMMIT.to_owned(), "archive") };
    println!("cargo::rustc-env=SKEIN_COMMIT={commit}");
    println!("cargo::rustc-env=SKEIN_TREE_STATE={tree_state}");
}

/// Has this script run again after a commit, and after an edit, which changes the tree's state.
fn watch_checkout() {
    println!("cargo::rerun-if-env-changed={CHECKOUT}");
    println!("cargo::rerun-if-changed=..");
    let log = git(&["rev-parse", "--absolute-git-dir"]).map(|directory| format!("{directory}/logs/HEAD"));
    if let Some(log) = log.filter(|log| Path::new(log).exists()) {
        println!("cargo::rerun-if-changed={log}");
    }
}

/// Returns the commit and the state of the tree, in upstream's words. A plain copy of the sources has git's null id.
fn source() -> (String, &'static str) {
    if !ARCHIVED_COMMIT.starts_with('$') {
        return (ARCHIVED_COMMIT.to_owned(), "archive");
    }
    let Some(commit) = git(&["rev-parse", "HEAD"]) else { return (NULL_COMMIT.to_owned(), "archive") };
    let changes = git(&["--no-optional-locks", "status", "--porcelain"]);
    (commit, if changes.is_some_and(|changes| changes.is_empty()) { "clean" } else { "dirty" })
}

fn git(arguments: &[&str]) -> Option<String> {
    let checkout = env::var_os(CHECKOUT).unwrap_or_else(|| ".".into());
    let output = Command::new("git").current_dir(checkout).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
