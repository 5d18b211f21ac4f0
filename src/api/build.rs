//! Records the commit that is built, for `/version`.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_DATE_EPOCH");
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| Path::new(log).exists()) {
        println!("cargo::rerun-if-changed={log}");
    }
    // The commit's date keeps builds reproducible. A source archive has none.
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
    let time = std::env::var("SOURCE_DATE_EPOCH").ok().or_else(|| git(&["log", "-1", "--format=%ct"]));
    println!("cargo::rustc-env=SKEIN_BUILD_TIME={}", time.unwrap_or_else(now));
    println!("cargo::rustc-env=SKEIN_COMMIT={}", git(&["rev-parse", "HEAD"]).unwrap_or_default());
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
