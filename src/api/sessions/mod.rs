//! `pods/exec` and `pods/attach`, in client-go's `remotecommand` protocols: over WebSocket ([`channels`]) or SPDY
//! ([`streams`]).

mod channels;
mod streams;

use std::sync::Arc;

use axum::body::Body;
use axum::http::Response;
use axum::http::request::Parts;
use serde_json::{Value, json};

use skein_io::{Containers, Frame, Session, SessionChannel, SessionEnd, Streams};
use skein_object::Key;

use super::containers::{container, running};
use super::params::Params;
use super::spdy;
use super::state::Api;
use super::status::Status;
use super::websocket::{session_permit, upgrade};

use streams::SpdySession;

/// Handles `GET` and `POST .../pods/NAME/exec`.
///
/// # Errors
/// 404 without the pod or a running container; 400 if the request is not a valid session; 503 if there are too many
/// sessions. Later errors are reported within the session.
pub async fn exec(api: &Api, key: &Key, params: &Params, head: Parts) -> Result<Response<Body>, Status> {
    let command: Vec<String> = params.all("command").map(str::to_owned).collect();
    if command.is_empty() {
        return Err(Status::bad_request("you must specify at least one command for the container"));
    }
    let streams = streams(params)?;
    open(api, key, params, head, streams, |container| Session::Exec { container, command, streams }).await
}

/// Handles `GET` and `POST .../pods/NAME/attach`.
///
/// # Errors
/// As [`exec`].
pub async fn attach(api: &Api, key: &Key, params: &Params, head: Parts) -> Result<Response<Body>, Status> {
    let streams = streams(params)?;
    open(api, key, params, head, streams, |container| Session::Attach { container, streams }).await
}

fn streams(params: &Params) -> Result<Streams, Status> {
    let tty = params.flag("tty");
    let streams = Streams {
        stdin: params.flag("stdin"),
        stdout: params.flag("stdout"),
        // A TTY merges stderr into stdout.
        stderr: params.flag("stderr") && !tty,
        tty,
    };
    let none = !streams.stdin && !streams.stdout && !params.flag("stderr");
    if none { Err(Status::bad_request("you must specify at least 1 of stdin, stdout, stderr")) } else { Ok(streams) }
}

async fn open(
    api: &Api,
    key: &Key,
    params: &Params,
    mut head: Parts,
    streams: Streams,
    session: impl FnOnce(String) -> Session,
) -> Result<Response<Body>, Status> {
    // If the upgrade is rejected, kubectl retries with SPDY and shows that second error. So check the pod before the
    // upgrade, and report later errors within the session.
    let (node, container) = locate_container(api, key, params.text("container"))?;
    let (permit, shutdown) = (session_permit(api)?, api.shutdown.clone());
    let process = Process { containers: Arc::clone(&api.containers), node, session: session(container), streams };
    if spdy::is_requested(&head.headers) {
        let upgrade = spdy::Upgrade::accept(head, &streams::PROTOCOLS)?;
        let session = SpdySession { protocol: upgrade.protocol, process };
        return Ok(upgrade.on_upgrade(async move |transport| {
            shutdown.run_until_cancelled(transport.serve(session)).await;
            drop(permit);
        }));
    }
    let (socket, protocol) = upgrade(&mut head, &channels::PROTOCOLS).await?;
    Ok(socket.on_upgrade(async move |socket| {
        shutdown.run_until_cancelled(channels::serve(socket, protocol, process)).await;
        drop(permit);
    }))
}

/// The process that a session runs or attaches to.
struct Process {
    containers: Arc<dyn Containers>,
    node: String,
    session: Session,
    streams: Streams,
}

impl Process {
    async fn start(&self) -> Result<SessionChannel, SessionEnd> {
        self.containers.start_session(&self.node, self.session.clone()).await.map_err(SessionEnd::Failed)
    }

    /// Returns the outcome of a session that closed without one.
    fn interrupted(&self) -> SessionEnd {
        SessionEnd::Failed(format!("the connection to node {} was lost", self.node))
    }
}

/// Returns the pod's node and the ID of the named container, or of its only container.
///
/// # Errors
/// 404 if the pod does not exist or the container is not running; 400 if the pod has no such container.
fn locate_container(api: &Api, key: &Key, named: Option<&str>) -> Result<(String, String), Status> {
    let pod = api.handle.snapshot().get(key).ok_or_else(|| Status::not_found(key))?.value();
    let name = container(&pod, named)?;
    let node = pod["spec"]["nodeName"].as_str().unwrap_or_default();
    if node.is_empty() {
        return Err(Status::bad_request(format!("pod {} does not have a host assigned", key.name)));
    }
    let id = running(&pod, Some(&name)).ok_or_else(|| Status {
        code: 404,
        ..Status::bad_request(format!("unable to upgrade connection: container not found ({name:?})"))
    })?;
    Ok((node.to_owned(), id))
}

/// Parses a terminal size.
fn resize(json: &[u8]) -> Option<Frame> {
    let size: Value = serde_json::from_slice(json).ok()?;
    // A client whose terminal has no size sends zero, which is not a usable size. Go reads field names in any case.
    let side = |name: &str| {
        let (_, side) = size.as_object()?.iter().find(|(field, _)| field.eq_ignore_ascii_case(name))?;
        u16::try_from(side.as_u64()?).ok().filter(|side| *side > 0)
    };
    Some(Frame::Resize(side("Width")?, side("Height")?))
}

/// Returns the content of the error channel: a Status from version 4 on, and before that only a failure's message.
fn final_message(protocol: &str, ended: &SessionEnd) -> Option<String> {
    let status = status_of(ended);
    if protocol.starts_with("v4.") || protocol.starts_with("v5.") {
        Some(status.to_string())
    } else {
        status["message"].as_str().map(str::to_owned)
    }
}

/// Formats a process's exit as the kubelet's `remotecommand` status.
fn status_of(ended: &SessionEnd) -> Value {
    match ended {
        SessionEnd::Exit(0) => json!({"metadata": {}, "status": "Success"}),
        SessionEnd::Exit(code) => json!({
            "metadata": {}, "status": "Failure",
            "message": format!("command terminated with non-zero exit code: exit status {code}"),
            "reason": "NonZeroExitCode",
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
        SessionEnd::Failed(why) => json!({
            "metadata": {}, "status": "Failure",
            "message": format!("Internal error occurred: error executing command in container: {why}"),
            "reason": "InternalError",
            "details": {"causes": [{"message": why}]},
            "code": 500,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_least_one_stream_is_required() {
        let read = |query: &str| streams(&Params::parse(query));
        assert!(read("tty=true").is_err());
        let tty = read("stdin=true&stdout=true&stderr=true&tty=true").unwrap();
        assert_eq!(tty, Streams { stdin: true, stdout: true, stderr: false, tty: true });
    }

    #[test]
    fn exit_code_uses_remotecommand_format() {
        assert_eq!(status_of(&SessionEnd::Exit(0))["status"], "Success");
        let failure = status_of(&SessionEnd::Exit(3));
        assert_eq!(
            (&failure["reason"], &failure["details"]["causes"][0]["message"]),
            (&json!("NonZeroExitCode"), &json!("3"))
        );
    }
}
