//! Minimal proxies on the agent's libraries. They estimate a proxy's least cost, but are not strict bounds.

mod http;
mod relay;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str =
    "usage: floors http|relay|cipher-relay LISTEN BACKEND, floors https LISTEN BACKEND CERT KEY, or floors cipher";

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["http", listen, backend] => http::run(listen.parse()?, backend.parse()?, None),
        ["https", listen, backend, certificate, key] => {
            http::run(listen.parse()?, backend.parse()?, Some(http::acceptor(certificate, key)?))
        }
        ["relay", listen, backend] => relay::run(listen.parse()?, backend.parse()?, false),
        ["cipher-relay", listen, backend] => relay::run(listen.parse()?, backend.parse()?, true),
        ["cipher"] => {
            println!("{:.3}", relay::cipher_nanos_per_byte());
            Ok(())
        }
        _ => Err(USAGE.into()),
    }
}
