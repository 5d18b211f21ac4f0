//! `pods/portforward`, in both client protocols: SPDY streams, directly or tunneled in a WebSocket ([`tunnel`]), and
//! WebSocket channels ([`channels`]).

mod channels;
mod target;
mod tunnel;

use axum::body::Body;
use axum::http::Response;
use axum::http::request::Parts;

use skein_object::Key;

use crate::serving::params::Params;
use crate::serving::state::Api;
use crate::serving::status::Status;
use crate::sessions::spdy::{self, Transport};
use crate::sessions::websocket::{Encoding, session_permit, upgrade};

use target::Target;

const STREAMS: &str = "portforward.k8s.io";
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
const WEBSOCKET_PROTOCOLS: [&str; 3] = [TUNNEL, "v4.channel.k8s.io", "v4.base64.channel.k8s.io"];

/// Handles `GET` and `POST .../pods/NAME/portforward`.
///
/// # Errors
/// 404 if the pod does not exist; 400 if it is not running or the request is not a valid upgrade; 503 if there are too
/// many sessions.
pub async fn forward(api: &Api, key: &Key, params: &Params, mut head: Parts) -> Result<Response<Body>, Status> {
    let target = Target::of(api, key)?;
    let (permit, shutdown) = (session_permit(api, &key.namespace)?, api.shutdown.clone());
    if spdy::is_requested(&head.headers) {
        return Ok(spdy::Upgrade::accept(head, &[STREAMS])?.on_upgrade(async move |transport| {
            shutdown.run_until_cancelled(transport.serve(target)).await;
            drop(permit);
        }));
    }
    let (socket, protocol) = upgrade(&mut head, &WEBSOCKET_PROTOCOLS).await?;
    let ports = if protocol == TUNNEL { None } else { Some(channels::ports(params)?) };
    Ok(socket.on_upgrade(async move |socket| {
        let session = async {
            match ports {
                Some(ports) => channels::serve(socket, Encoding::of(protocol), &target, ports).await,
                None => Transport::Tunnel(Box::new(socket)).serve(target).await,
            }
        };
        shutdown.run_until_cancelled(session).await;
        drop(permit);
    }))
}
