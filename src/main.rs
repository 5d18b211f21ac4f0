//! The binary `agent`.

use skein_host::allocator::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> std::process::ExitCode {
    skein_cli::main()
}
