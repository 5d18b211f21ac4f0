//! Streams an image into Docker while its blobs arrive.
//!
//! The archive's manifest comes last, after every blob is verified, so an import that fails leaves no image.

use futures_util::future::try_join;
use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc;

use crate::archive;
use crate::blobs::Blobs;
use crate::download::{Download, MAX_RESTARTS, Tee, copy, send};
use crate::error::Error;
use crate::image::{Blob, Image};
use crate::service::Images;

/// Maximum number of pieces that wait for Docker.
const QUEUE_CAPACITY: usize = 8;

impl Images {
    /// Imports an image under `name`, which has a tag.
    pub(crate) async fn import(&self, download: &mut Download<'_>, name: &str) -> Result<(), Error> {
        let (_user, image, mut restarts) = (self.use_cache(), download.image, 0);
        let blobs = self.blobs_to_load(image).await?;
        let imported = loop {
            match self.load(download, &blobs, name).await {
                Err(Error::Mismatch(_)) if restarts < MAX_RESTARTS => restarts += 1,
                other => break other,
            }
        };
        match &imported {
            Ok(()) => self.remember(None, image),
            // Docker may have refused a damaged blob of the cache.
            Err(error) if error.is_disk_full() || matches!(error, Error::Docker(_)) => {
                blobs.iter().for_each(|blob| self.cache.remove(&blob.digest));
            }
            Err(_) => {}
        }
        imported
    }

    /// Lists the blobs that the archive must hold.
    async fn blobs_to_load(&self, image: &Image) -> Result<Vec<Blob>, Error> {
        let layers: Vec<_> = image.layers.iter().map(|layer| layer.digest).collect();
        let mut reused = 0;
        match self.store()?.base(&layers).await {
            Some(base) if base.is_reused => reused = base.layers,
            // The containerd store wants every layer. Those that it has come out of it, and not over the network.
            Some(base) if layers.iter().take(base.layers).any(|layer| self.locate(layer).is_none()) => {
                let _ = self.export_id(&base.id).await;
            }
            _ => {}
        }
        let mut blobs = vec![image.config];
        for layer in image.layers.iter().skip(reused) {
            if !blobs.contains(layer) {
                blobs.push(*layer);
            }
        }
        Ok(blobs)
    }

    async fn load(&self, download: &mut Download<'_>, blobs: &[Blob], name: &str) -> Result<(), Error> {
        let (store, mut total, mut missing) = (self.store()?, 0_u64, 0_u64);
        for blob in blobs {
            total = total.saturating_add(blob.size);
            missing = missing.saturating_add(if self.locate(&blob.digest).is_some() { 0 } else { blob.size });
        }
        self.cache.check_room(missing)?;
        // Docker stores the archive before it unpacks it.
        Blobs::new(store.dir()).check_room(total.saturating_mul(2))?;
        let (sender, mut pieces) = mpsc::channel(QUEUE_CAPACITY);
        let loaded = store.load(stream::poll_fn(move |context| pieces.poll_recv(context)).map(Ok).boxed());
        let written = async move { self.write_archive(download, blobs, name, Some(&sender)).await };
        try_join(written, loaded).await.map(drop)
    }

    async fn write_archive(
        &self,
        download: &mut Download<'_>,
        blobs: &[Blob],
        name: &str,
        out: Tee<'_>,
    ) -> Result<(), Error> {
        for blob in blobs {
            send(out, archive::header(blob)).await;
            match self.locate(&blob.digest) {
                Some(local) => copy(local.read(&blob.digest, 0), out).await.map_err(|error| local.failed(error))?,
                None => download.receive(blob, &self.cache, out).await?,
            }
            send(out, archive::padding(blob.size)).await;
        }
        send(out, archive::trailer(download.image, name)).await;
        Ok(())
    }
}
