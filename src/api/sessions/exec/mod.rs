//! `pods/exec` and `pods/attach`, in client-go's `remotecommand` protocols: over WebSocket ([`channels`]) or SPDY
//! ([`streams`]).

mod channels;
mod local;
mod process;
mod streams;

use std::sync::Arc;

use axum::body::Body;
use axum::http::Response;
use axum::http::request::Parts;

use skein_io::{Session, Streams};
use skein_object::Key;

use crate::serving::params::Params;
use crate::serving::state::Api;
use crate::serving::status::Status;
use crate::sessions::containers::{container, running};
use crate::sessions::spdy;
use crate::sessions::websocket::{session_permit, upgrade};

pub use local::{LocalSession, SessionSlot};
use process::Process;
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
    let (permit, shutdown) = (session_permit(api, &key.namespace)?, api.shutdown.clone());
    let process = Process { containers: Arc::clone(&api.containers), node, session: session(container), streams };
    if let Some(slot) = head.extensions.remove::<SessionSlot>() {
        return slot.fill(process, permit).await;
    }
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
}
