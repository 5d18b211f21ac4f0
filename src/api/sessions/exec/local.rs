//! Sessions for a client within the agent, which takes the frames directly instead of over an upgraded connection.

use std::sync::{Arc, Mutex, PoisonError};

use axum::body::Body;
use axum::http::{Response, StatusCode};

use skein_io::SessionChannel;
use skein_io::shares::SharePermit;

use super::process::Process;
use crate::serving::status::Status;

/// A running session, which counts against the API's limit until it is dropped.
pub struct LocalSession {
    /// The session's frames.
    pub channel: SessionChannel,
    _permit: SharePermit,
}

/// Receives the session of a `pods/exec` request that has this in its extensions. Clones share the slot.
#[derive(Clone, Default)]
pub struct SessionSlot(Arc<Mutex<Option<LocalSession>>>);

impl SessionSlot {
    /// Takes the session, if the request has started one.
    pub fn take(&self) -> Option<LocalSession> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Starts `process` and answers as an upgrade does, so that the audit event is the same.
    pub(super) async fn fill(&self, process: Process, permit: SharePermit) -> Result<Response<Body>, Status> {
        let started = process.containers.start_session(&process.node, process.session).await;
        let session = LocalSession { channel: started.map_err(Status::internal)?, _permit: permit };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(session);
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        Ok(response)
    }
}
