//! Builds the pause program, which holds a pod's namespaces, and the start gate. Both are embedded in the agent's binary.

use std::env;
use std::path::Path;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed=pause");
    build("pause");
    build("gate");
}

fn build(name: &str) {
    let source = &format!("pause/{name}.c");
    let out = env::var("OUT_DIR").expect("cargo sets OUT_DIR for build scripts");
    let program = Path::new(&out).join(name);
    let mut compile = cc::Build::new().get_compiler().to_command();
    compile.args(["-Os", "-g0", "-static", "-s", "-o"]).arg(&program).arg(source);
    if ["x86_64", "aarch64", "arm"].contains(&env::var("CARGO_CFG_TARGET_ARCH").unwrap_or_default().as_str()) {
        // Thumb code keeps its frame pointer in the register that holds the system call number.
        compile.args([
            "-DBARE",
            "-nostdlib",
            "-ffreestanding",
            "-fno-stack-protector",
            "-fomit-frame-pointer",
            "-fno-pie",
        ]);
    }
    match compile.status() {
        Ok(status) if status.success() => {}
        Ok(status) => panic!("the C compiler could not build {source} ({status}); it needs a static libc: {compile:?}"),
        Err(error) => panic!("a C compiler is needed to build {source}: {error}"),
    }
}
