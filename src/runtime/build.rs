//! Builds the pause program that holds a pod's namespaces. It is embedded in the agent's binary.

use std::env;
use std::path::Path;

fn main() {
    let source = "pause/pause.c";
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed={source}");
    let out = env::var("OUT_DIR").expect("cargo sets OUT_DIR for build scripts");
    let program = Path::new(&out).join("pause");
    let mut compile = cc::Build::new().get_compiler().to_command();
    compile.args(["-Os", "-g0", "-static", "-s", "-o"]).arg(&program).arg(source);
    if ["x86_64", "aarch64", "arm"].contains(&env::var("CARGO_CFG_TARGET_ARCH").unwrap_or_default().as_str()) {
        // Thumb code keeps its frame pointer in the register that holds the system call number.
        compile.args(["-DBARE", "-nostdlib", "-fno-stack-protector", "-fomit-frame-pointer", "-fno-pie"]);
    }
    match compile.status() {
        Ok(status) if status.success() => {}
        Ok(status) => panic!("the C compiler could not build {source} ({status}); it needs a static libc: {compile:?}"),
        Err(error) => panic!("a C compiler is needed to build {source}: {error}"),
    }
}
