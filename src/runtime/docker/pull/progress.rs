//! Derives the stage of a pull from Docker's progress messages.

use std::collections::BTreeMap;

use bollard::models::CreateImageInfo;

/// The stage of a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The manifest has not arrived.
    Resolving,
    /// Some layers are being downloaded, or wait in Docker's queue.
    Downloading,
    /// All layers have arrived.
    Unpacking,
}

/// The state of each layer of a pull.
#[derive(Debug, Default)]
pub struct Progress {
    /// The bytes received so far, by layer; `None` once a layer is complete.
    layers: BTreeMap<String, Option<i64>>,
}

impl Progress {
    /// Applies a message and returns whether the pull has advanced. The containerd image store repeats its messages
    /// while nothing arrives.
    pub fn update(&mut self, message: CreateImageInfo) -> bool {
        let (Some(layer), Some(status)) = (message.id, message.status) else { return false };
        let received = match status.as_str() {
            "Pulling fs layer" | "Waiting" => Some(0),
            "Downloading" => Some(message.progress_detail.and_then(|detail| detail.current).unwrap_or_default()),
            "Verifying Checksum" | "Download complete" | "Extracting" | "Pull complete" | "Already exists" => None,
            _ => return false,
        };
        self.layers.insert(layer, received) != Some(received) || status == "Extracting"
    }

    pub fn stage(&self) -> Stage {
        match self.layers.values().any(Option::is_some) {
            true => Stage::Downloading,
            false if self.layers.is_empty() => Stage::Resolving,
            false => Stage::Unpacking,
        }
    }
}
