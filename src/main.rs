//! The binary `agent`.

use skein::agent::host::allocator::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> std::process::ExitCode {
    skein::cli::main()
}
