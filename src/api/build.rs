//! Records the commit that is built, for `/version`.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

/// `git archive` replaces this placeholder with the commit.
const ARCHIVED_COMMIT: &str = "$Format:%H$";

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_DATE_EPOCH");
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| Path::new(log).exists()) {
        println!("cargo::rerun-if-changed={log}");
    }
    // Any edit changes the tree's state, but development builds should not recompile this crate for that.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!("cargo::rerun-if-changed=..");
    }
    // The commit's date keeps builds reproducible. A source archive has none.
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
    let time = std::env::var("SOURCE_DATE_EPOCH").ok().or_else(|| git(&["log", "-1", "--format=%ct"]));
    println!("cargo::rustc-env=SKEIN_BUILD_TIME={}", time.unwrap_or_else(now));
    let (commit, tree_state) = source();
    println!("cargo::rustc-env=SKEIN_COMMIT={commit}");
    println!("cargo::rustc-env=SKEIN_TREE_STATE={tree_state}");
}

/// Returns the commit and the state of the tree, in upstream's words. A plain copy of the sources has git's null id.
fn source() -> (String, &'static str) {
    if !ARCHIVED_COMMIT.starts_with('$') {
        return (ARCHIVED_COMMIT.to_owned(), "archive");
    }
    let Some(commit) = git(&["rev-parse", "HEAD"]) else { return ("0".repeat(40), "archive") };
    let changes = git(&["--no-optional-locks", "status", "--porcelain"]);
    (commit, if changes.is_some_and(|changes| changes.is_empty()) { "clean" } else { "dirty" })
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
