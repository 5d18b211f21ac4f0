//! Keeps a private image from pods that only know its ID.
//!
//! Docker downloads nothing if a manifest names an ID that it has, and still moves the tag. Neither a pull that
//! succeeds nor a tag therefore shows that a pod may use the image.

use bollard::models::ContainerCreateBody;

use skein_images::Listing;
use skein_kubelet::action::PodRef;
use skein_kubelet::pull_secrets::split_image;

use crate::docker::Engine;
use crate::docker::client::Client;
use crate::docker::error::Error;

use super::Origin;

impl Engine {
    /// Undoes a pull that has led to another namespace's image, unless its registry is known to have that image.
    pub(in crate::docker) async fn check_origin(
        &self,
        client: &Client,
        origin: &Origin,
        id: &str,
        namespace: &str,
    ) -> Result<(), Error> {
        let (pulled, (registry, rest)) = (self.pulled(), split_image(&origin.reference));
        if pulled.is_open_to(id, namespace) || pulled.has_come_from(id, registry) {
            return Ok(());
        }
        let listing = Listing {
            registry: registry.into(),
            repository: rest.split([':', '@']).next().unwrap_or_default().into(),
            login: origin.login.as_ref().map(|login| format!("{}:{}", login.user, login.password)),
            ..Listing::default()
        };
        if let Some(images) = self.images.get()
            && images.registry_has(&listing, id).await
        {
            return Ok(());
        }
        if origin.previous.as_deref() != Some(id) {
            client.remove_image(&origin.reference).await.ok();
        }
        Err(forbidden(format!(
            "another namespace has pulled the same image with a login, and the agent failed to read it from {registry}; \
             pull it from that namespace's registry, or from one that the host reaches by HTTPS without a proxy"
        )))
    }

    /// Creates a container and returns its ID, unless its image's name has moved to another namespace's image.
    pub(in crate::docker) async fn create_if_allowed(
        &self,
        client: &Client,
        pod: &PodRef,
        name: &str,
        body: ContainerCreateBody,
    ) -> Result<String, Error> {
        let (reference, id) = (body.image.clone().unwrap_or_default(), client.create(name, body).await?);
        let image = client.inspect(&id).await?.image.unwrap_or_default();
        if self.pulled().is_open_to(&image, &pod.namespace) {
            return Ok(id);
        }
        client.remove(&id).await?;
        Err(forbidden(format!("the image {reference:?} is now private to another namespace, and must be pulled again")))
    }
}

fn forbidden(message: String) -> Error {
    Error::Refused { status: 403, message }
}
