//! Links a release build with the options that make it smaller, where this machine supports them.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

/// Packed relocations need glibc 2.36, and GNU ld cannot fold identical functions.
const OPTIONS: [&str; 2] = ["-Wl,-z,pack-relative-relocs", "-Wl,--icf=all"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("PROFILE").is_ok_and(|it| it == "release") && env::var("HOST") == env::var("TARGET") {
        for option in OPTIONS.into_iter().filter(|option| probe(option).is_some()) {
            println!("cargo::rustc-link-arg-bins={option}");
        }
    }
}

/// Links an empty program with `option` and runs it, since a linker may accept what the C library cannot load.
fn probe(option: &str) -> Option<()> {
    let program = PathBuf::from(env::var_os("OUT_DIR")?).join("probe");
    let source = program.with_extension("rs");
    fs::write(&source, "fn main() {}").ok()?;
    let mut rustc = Command::new(env::var_os("RUSTC")?);
    rustc.arg(&source).arg("-o").arg(&program).arg(format!("-Clink-arg={option}"));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.args(env::var("CARGO_ENCODED_RUSTFLAGS").ok()?.split_terminator('\x1f'));
    (rustc.output().ok()?.status.success() && Command::new(program).output().ok()?.status.success()).then_some(())
}
