//! The binary `agent`.

use skein_agent::host::allocator::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> std::process::ExitCode {
    skein_cli::main()
}
