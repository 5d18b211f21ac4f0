//! What is kept of epochs between two records: the images that the next late change may build on, and wrong decisions that are
//! still to be put right.

use std::collections::BTreeMap;
use std::sync::Arc;

use skein_base::ids::Uid;

use crate::store::document::Chunk;
use crate::store::parts::Kept;

use super::decision::{Epoch, Serial};
use super::images::Images;

/// What is under way with epochs.
#[derive(Debug, Default)]
pub(in crate::store) struct Pending {
    /// What late changes of one object were taken over with last.
    images: Option<Images>,
    /// Objects about which a decision came that is wrong, and the highest number of such an epoch.
    refused: BTreeMap<Uid, u64>,
}

impl Pending {
    /// Returns what images of an object with these changes are made from.
    pub(super) fn images(&mut self, uid: Uid, epoch: Arc<Epoch>, changes: &[Kept]) -> &mut Images {
        self.images.take_if(|images| !images.fits(uid, &epoch, changes));
        self.images.get_or_insert_with(|| Images::new(uid, epoch, changes))
    }

    /// The image that was made last is in its document now.
    pub fn add_image(&mut self, serial: Serial, image: Chunk) {
        if let Some(images) = &mut self.images {
            images.add(serial, image);
        }
    }

    /// A document was made anew: what its images were made from may be no part of it any more.
    pub fn forget_images(&mut self) {
        self.images = None;
    }

    /// Lets go of the images of an object that is not written any more.
    pub fn keep_images_if(&mut self, is_written: impl FnOnce(Uid) -> bool) {
        self.images.take_if(|images| !is_written(images.uid));
    }

    /// Notes a decision that is wrong.
    pub(super) fn refuse(&mut self, uid: Uid, number: u64) {
        self.refused.insert(uid, number.max(self.refused(uid)));
    }

    /// Returns the highest number of a wrong decision about an object, 0 if there was none.
    pub(super) fn refused(&self, uid: Uid) -> u64 {
        self.refused.get(&uid).copied().unwrap_or(0)
    }

    /// Lists the objects about which there was one.
    pub(super) fn misled(&self) -> impl Iterator<Item = Uid> {
        self.refused.keys().copied()
    }

    /// It is put right, or its object is gone.
    pub(super) fn put_right(&mut self, uid: Uid) {
        self.refused.remove(&uid);
    }
}
