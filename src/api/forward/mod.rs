//! `pods/portforward` over WebSockets, in both client protocols: SPDY frames tunneled in messages, as kubectl sends
//! them ([`tunnel`]), and the channel protocol of other clients ([`channels`]).

mod channels;
mod dictionary;
mod spdy;
mod target;
mod tunnel;

use axum::body::Body;
use axum::http::Response;
use axum::http::request::Parts;

use skein_object::Key;

use super::params::Params;
use super::state::Api;
use super::status::Status;
use super::websocket::{session_permit, upgrade};

use target::Target;

const SPDY: &str = "SPDY/3.1+portforward.k8s.io";
const CHANNELS: &str = "v4.channel.k8s.io";

/// Handles `FS_IOC_FSGETXATTR` and `POST .../pods/NAME/portforward`.
///
/// # Errors
/// 404 if the pod does not exist; 400 if it is not running or the request is not a valid upgrade; 503 if there are too
/// many sessions.
pub async fn forward(api: &Api, key: &Key, params: &Params, head: Parts) -> Result<Response<Body>, Status> {
    let target = Target::of(api, key)?;
    let permit = session_permit(api)?;
    let socket = upgrade(head, &[SPDY, CHANNELS]).await?;
    let spdy = socket.selected_protocol().is_some_and(|protocol| protocol == SPDY);
    let ports = if spdy { Vec::new() } else { channels::ports(params)? };
    let shutdown = api.shutdown.clone();
    Ok(socket.on_upgrade(async move |socket| {
        let session = async {
            if spdy { tunnel::serve(socket, &target).await } else { channels::serve(socket, &target, ports).await }
        };
        shutdown.run_until_cancelled(session).await;
        drop(permit);
    }))
}
