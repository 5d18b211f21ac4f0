//! Holds a container's command behind a [`Gate`] until a client attaches, so that the client misses no output.
//!
//! The gate lives only in memory. If the agent stops first, the container exits without running its command.

use bollard::models::{ContainerCreateBody, ContainerInspectResponse};

use skein_kubelet::action::{PodRef, labels};

use super::client::{Client, label_of};
use super::error::Error;
use super::gate::Gate;
use super::{Engine, blocking, lock, volumes};

impl Engine {
    /// Puts a closed gate before the command of `container`.
    pub(super) async fn hold(
        &self,
        client: &Client,
        pod: &PodRef,
        container: &str,
        body: &mut ContainerCreateBody,
    ) -> Result<(), Error> {
        let dir = self.dir(pod.uid).attach_gate();
        let gate = blocking(move || volumes::delete(&dir).and_then(|()| Gate::create(&dir))).await?;
        let mut image = client.image(body.image.as_deref().unwrap_or_default()).await?.config.unwrap_or_default();
        if body.entrypoint.take_if(|words| words.is_empty()).is_some() {
            image.entrypoint = None;
        }
        gate.wrap(body, image);
        self.with_pod(pod.uid, |pod_state| pod_state.held = Some((container.to_owned(), gate)));
        Ok(())
    }

    /// Lets a container's command run, if it is held.
    pub(super) async fn release(&self, found: &ContainerInspectResponse) -> Result<(), Error> {
        let take = || {
            let uid: skein_base::ids::Uid = label_of(found, labels::POD_UID)?.parse().ok()?;
            let name = label_of(found, labels::CONTAINER_NAME)?;
            lock(&self.pods).get_mut(&uid)?.held.take_if(|(held, _)| held == name)
        };
        let Some((_, gate)) = take() else { return Ok(()) };
        // Under an init process, the gate is not the container's main process.
        let stream = gate.accept(None).await?;
        gate.open(stream).await
    }
}
