//! `agent token create`.

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Subcommand;
use ipnet::IpNet;

use skein_auth::trust;
use skein_base::duration::DurationSyntax;

use skein_agent::admin::request::{MAX_TOKEN_TTL, Request};

use super::agent::Agent;
use super::connection::ConnectionArgs;

/// The subcommands of `agent token`.
#[derive(Subcommand)]
pub enum Command {
    /// Print a single-use token for joining one machine
    ///
    /// Anyone who has the token can join until it is used or expires, so treat it as a password.
    Create {
        /// Lifetime of the token, such as 1h30m or 7d
        #[arg(long, default_value = "1h", value_parser = ttl, value_name = "TIME")]
        ttl: Duration,
        /// The role of the joining machine
        #[arg(long, value_enum, default_value_t)]
        role: Role,
        /// Accept only a machine that connects from this address or range
        #[arg(long, value_name = "IP|CIDR", value_parser = range)]
        from: Option<IpNet>,
        /// The node's name. A worker needs this to take over a removed node's name, volumes and pods
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

/// The role that a token grants.
#[derive(Clone, Copy, Default, clap::ValueEnum)]
pub enum Role {
    /// Trusted with the whole cluster; may vote and lead
    #[default]
    Voter,
    /// Like a voter, but runs no pods
    Witness,
    /// Runs the pods assigned to it, and is trusted with nothing else
    Worker,
}

/// Prints only the token on standard output, for scripts, and a usage hint on standard error.
pub fn create(
    agent: &Agent,
    ttl: Duration,
    role: Role,
    from: Option<IpNet>,
    name: Option<String>,
) -> anyhow::Result<()> {
    let role = match role {
        Role::Voter => trust::Role::Voter,
        Role::Witness => trust::Role::Witness,
        Role::Worker => trust::Role::Worker,
    };
    let token: String = agent.ask(Request::Token { ttl_seconds: ttl.as_secs(), role, from, name })?;
    println!("{token}");
    if std::io::stderr().is_terminal() {
        eprintln!("This token lets one machine join within {}: agent join TOKEN", format_duration(ttl));
    }
    Ok(())
}

fn range(text: &str) -> Result<IpNet, String> {
    let one = text.parse::<std::net::IpAddr>().map(IpNet::from);
    one.or_else(|_| text.parse())
        .map_err(|_| format!("{text:?} is neither an IP address nor a range such as 192.0.2.0/24"))
}

fn ttl(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text)?;
    if time.as_secs() == 0 || time > MAX_TOKEN_TTL {
        return Err(format!("{text:?} is not between 1s and {}", format_duration(MAX_TOKEN_TTL)));
    }
    Ok(time)
}

/// Parses a duration such as `90m`, capped at ten years.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let invalid =
        || format!("{text:?} is not a duration: write numbers followed by s, m, h or d, such as 90m or 1h30m");
    Ok(DurationSyntax::Skein.parse(text).ok_or_else(invalid)?.min(Duration::from_hours(10 * 365 * 24)))
}

fn format_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    let units = [(24 * 3600, 'd'), (3600, 'h'), (60, 'm')];
    let unit = units.into_iter().find(|(length, _)| seconds.is_multiple_of(*length));
    unit.map_or_else(|| format!("{seconds}s"), |(length, name)| format!("{}{name}", seconds / length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_and_format() {
        for text in ["90s", "45m", "1h", "7d"] {
            assert_eq!(format_duration(ttl(text).unwrap()), text);
        }
        assert_eq!(["1h30m", "1w"].map(|text| format_duration(ttl(text).unwrap())), ["90m", "7d"]);
        for bad in
            ["", "h", "1", "5w", "0s", "500ms", "31d", "-1h", "1ü", "99999999999999999999d", "18446744073709551615d"]
        {
            assert!(ttl(bad).is_err(), "{bad}");
        }
    }
}
