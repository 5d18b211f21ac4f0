//! `agent ui`.

use std::io::IsTerminal as _;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde::Deserialize;
use serde_json::Value;
use url::Url;

use skein_api::{MAX_SESSION_LIFETIME, SESSION_SECONDS, UI_LOGIN_PATH};
use skein_client as client;
use skein_object::text::{self, printable};

use super::connection::ConnectionArgs;
use super::token;

/// The arguments of `agent ui`.
#[derive(clap::Args)]
pub struct Args {
    /// Where the browser reaches any node, such as localhost:8000 through a tunnel [default: the kubeconfig's server]
    #[arg(long, value_name = "HOST[:PORT]")]
    host: Option<String>,
    /// Time for which the browser stays logged in: up to 90d for an administrator, and 7d for others [default: 7d]
    #[arg(long = "for", value_name = "TIME", value_parser = parse_lifetime)]
    lifetime: Option<Duration>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = token::parse_duration(text)?;
    let is_in_range = (Duration::from_secs(1)..=MAX_SESSION_LIFETIME).contains(&lifetime);
    is_in_range.then_some(lifetime).ok_or_else(|| "a login lasts from 1s to 90d".to_owned())
}

/// The API's answer.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Issued {
    code: String,
    port: u16,
    address: String,
    /// Whether a worker relayed the request, whose own UI port may be another or off.
    relayed: bool,
    user: String,
    expiration_seconds: u64,
    /// The login's lifetime. An older agent sends none, and ignores the one that is asked for.
    session_seconds: Option<u64>,
}

/// Prints a login link. Standard output gets nothing else, so that it can be passed to a browser.
pub fn run(args: &Args, settings_file: Option<PathBuf>) -> anyhow::Result<()> {
    let client = args.connection.client(settings_file)?;
    let query = args.lifetime.map(|it| format!("?{SESSION_SECONDS}={}", it.as_secs())).unwrap_or_default();
    let path = format!("{UI_LOGIN_PATH}{query}");
    let answer = client::wait(client.send(hyper::Method::POST, &path, &Value::Null))?;
    let issued: Issued = serde_json::from_value(answer).context("the server's answer is not understood")?;
    let is_understood = args.lifetime.is_none() || issued.session_seconds.is_some();
    ensure!(is_understood, "{} does not support --for: it needs a newer Skein", client.server);
    println!("{}", link(&issued, client.server.host(), args.host.as_deref())?);
    if std::io::stderr().is_terminal() {
        eprintln!(
            "\nThe link logs one browser in as {}, within {} minutes.\nThe browser warns of the certificate unless it \
             trusts the cluster's CA.",
            printable(&issued.user),
            issued.expiration_seconds / 60
        );
        if let Some(lifetime) = issued.session_seconds.map(Duration::from_secs) {
            let hint = if args.lifetime.is_none() { " An administrator gets longer with --for 90d." } else { "" };
            eprintln!("The login lasts {}, unless your credentials end sooner.{hint}", text::duration(lifetime));
        }
    }
    Ok(())
}

fn link(issued: &Issued, server: &str, host: Option<&str>) -> anyhow::Result<Url> {
    let host = match (host, server.parse::<IpAddr>()) {
        (Some(host), _) => host.trim_start_matches("https://").trim_end_matches('/').to_owned(),
        (None, _) if issued.relayed => issued.address.clone(),
        // A node's own kubeconfig names loopback, but the browser is usually on another machine.
        (None, Ok(address)) if address.is_loopback() => issued.address.clone(),
        (None, Ok(IpAddr::V6(address))) => format!("[{address}]"),
        (None, _) => server.to_owned(),
    };
    let has_port = host.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
    let port = if has_port { String::new() } else { format!(":{}", issued.port) };
    let link = Url::parse(&format!("https://{host}{port}/login")).ok().filter(|link| link.path() == "/login");
    let mut link = link.with_context(|| format!("{host:?} is not a host: write HOST or HOST:PORT"))?;
    link.set_fragment(Some(&issued.code));
    Ok(link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_link_names_a_host_that_a_browser_reaches() {
        let (code, address) = ("c.n1".into(), "192.0.2.1".into());
        let issued = Issued { code, port: 7843, address, ..Issued::default() };
        for (server, host, expected) in [
            ("127.0.0.1", None, Some("192.0.2.1:7843")),
            ("nas.example", None, Some("nas.example:7843")),
            ("2001:db8::1", None, Some("[2001:db8::1]:7843")),
            ("nas.example", Some("https://localhost:8000/"), Some("localhost:8000")),
            ("nas.example", Some("a/b"), None),
        ] {
            let expected = expected.map(|host| format!("https://{host}/login#c.n1"));
            assert_eq!(link(&issued, server, host).ok().map(String::from), expected);
        }
        let relayed = link(&Issued { relayed: true, ..issued }, "worker.example", None).unwrap();
        assert_eq!(relayed.host_str(), Some("192.0.2.1"));
    }
}
