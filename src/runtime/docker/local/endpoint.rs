//! Finds the caller's Docker as the `docker` command does, and connects to it.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{env, fmt, fs, io};

use serde_json::Value;
use tokio::net::{TcpStream, UnixStream};
use tokio::process::Command;

use skein_io::Stream;

const DEFAULT_SOCKET: &str = "/var/run/docker.sock";

/// The way to a daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    Unix(PathBuf),
    /// A host and port, without TLS.
    Tcp(String),
    /// A context, or a host behind SSH or TLS, by its description. The `docker` command makes the connection.
    Command(String),
}

impl Endpoint {
    pub fn find(node_socket: Option<&Path>) -> Self {
        match (variable("DOCKER_HOST"), node_socket) {
            (Some(host), _) => Self::parse(&host, variable("DOCKER_TLS_VERIFY").or(variable("DOCKER_TLS")).is_some()),
            (None, Some(socket)) => Self::Unix(socket.to_owned()),
            (None, None) => match context().filter(|name| name != "default") {
                Some(name) => Self::Command(format!("the context {name:?}")),
                None => Self::Unix(DEFAULT_SOCKET.into()),
            },
        }
    }

    fn parse(host: &str, uses_tls: bool) -> Self {
        match host.split_once("://") {
            Some(("unix", path)) => Self::Unix(path.into()),
            Some(("tcp", address)) if !uses_tls && address.contains(':') => {
                Self::Tcp(address.trim_end_matches('/').to_owned())
            }
            _ => Self::Command(format!("{host:?}")),
        }
    }

    pub fn socket(&self) -> Option<&Path> {
        if let Self::Unix(socket) = self { Some(socket) } else { None }
    }

    pub fn command(&self) -> Command {
        let mut command = Command::new("docker");
        if let Some(socket) = self.socket() {
            command.env("DOCKER_HOST", format!("unix://{}", socket.display())).env_remove("DOCKER_CONTEXT");
        }
        command
    }

    pub async fn connect(&self) -> io::Result<Stream> {
        Ok(match self {
            Self::Unix(socket) => Box::new(UnixStream::connect(socket).await?),
            Self::Tcp(address) => Box::new(TcpStream::connect(address.as_str()).await?),
            Self::Command(_) => {
                // The process ends when its input is closed.
                let mut command = self.command();
                command.args(["system", "dial-stdio"]).stdin(Stdio::piped()).stdout(Stdio::piped());
                let mut child = command.stderr(Stdio::null()).spawn()?;
                let (output, input) = child.stdout.take().zip(child.stdin.take()).ok_or(io::ErrorKind::BrokenPipe)?;
                Box::new(tokio::io::join(output, input))
            }
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(socket) => socket.display().fmt(formatter),
            Self::Tcp(text) | Self::Command(text) => text.fmt(formatter),
        }
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the name of Docker's current context.
fn context() -> Option<String> {
    variable("DOCKER_CONTEXT").or_else(|| {
        let dir = variable("DOCKER_CONFIG").or_else(|| Some(format!("{}/.docker", variable("HOME")?)))?;
        let config: Value = serde_json::from_slice(&fs::read(Path::new(&dir).join("config.json")).ok()?).ok()?;
        config["currentContext"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_and_tls_are_left_to_the_docker_command() {
        assert_eq!(Endpoint::parse("unix:///run/d.sock", true), Endpoint::Unix("/run/d.sock".into()));
        assert_eq!(Endpoint::parse("tcp://nas:2375/", false), Endpoint::Tcp("nas:2375".into()));
        assert!(matches!(Endpoint::parse("tcp://nas:2376", true), Endpoint::Command(_)));
        assert!(matches!(Endpoint::parse("ssh://me@nas", false), Endpoint::Command(_)));
    }
}
