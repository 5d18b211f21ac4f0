//! Epoch state that is kept between merges: cached images, and invalid decisions that await correction.

use std::collections::BTreeMap;
use std::sync::Arc;

use skein_base::ids::Uid;

use crate::store::document::Chunk;
use crate::store::parts::StoredChange;

use super::decision::Epoch;
use super::ids::Serial;
use super::images::ImageBuilder;

/// In-progress epoch state.
#[derive(Debug, Default)]
pub(in crate::store) struct EpochState {
    /// The image builder of the object that most recently received a late change.
    images: Option<ImageBuilder>,
    /// The highest rejected epoch number for each object that received an invalid decision.
    refused: BTreeMap<Uid, u64>,
}

impl EpochState {
    /// Returns an image builder for an object with these changes, reusing the cached one if it matches.
    pub(super) fn images(&mut self, uid: Uid, epoch: Arc<Epoch>, changes: &[StoredChange]) -> &mut ImageBuilder {
        self.images.take_if(|images| !images.fits(uid, &epoch, changes));
        self.images.get_or_insert_with(|| ImageBuilder::new(uid, epoch, changes))
    }

    /// Records that the most recently computed image was applied to its document.
    pub fn add_image(&mut self, serial: Serial, image: Chunk) {
        if let Some(images) = &mut self.images {
            images.add(serial, image);
        }
    }

    /// Drops the cached images. Call this after rebuilding a document, which may no longer contain them.
    pub fn forget_images(&mut self) {
        self.images = None;
    }

    /// Drops the cached images unless `is_active` returns `true` for their object.
    pub fn keep_images_if(&mut self, is_active: impl FnOnce(Uid) -> bool) {
        self.images.take_if(|images| !is_active(images.uid));
    }

    /// Records an invalid decision.
    pub(super) fn refuse(&mut self, uid: Uid, number: u64) {
        self.refused.insert(uid, number.max(self.refused(uid)));
    }

    /// Returns the highest rejected epoch number for an object, or 0 if there is none.
    pub(super) fn refused(&self, uid: Uid) -> u64 {
        self.refused.get(&uid).copied().unwrap_or(0)
    }

    /// Lists the objects that received an invalid decision.
    pub(super) fn refused_objects(&self) -> impl Iterator<Item = Uid> {
        self.refused.keys().copied()
    }

    /// Clears an object's invalid decision after it was corrected or the object was deleted.
    pub(super) fn clear_refused(&mut self, uid: Uid) {
        self.refused.remove(&uid);
    }
}
