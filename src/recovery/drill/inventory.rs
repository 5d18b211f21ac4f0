//! Compares the data of an app with what a generation has of it.

use skein_object::typed::Metadata;
use skein_object::{Key, kinds};

use crate::backups::directories::{Directory, State};
use crate::restore::{Item, Objects, is_excluded, volume_of};

/// An app's data in a generation.
#[derive(Debug, Default)]
pub struct Inventory {
    /// The claims with saved data, each with the name of its volume in the backup.
    pub saved: Vec<(String, String)>,
    /// The data that should be there and is not. Any of it fails the drill, since an app may well start empty.
    pub missing: Vec<String>,
    /// The data that has opted out of backups.
    pub excluded: Vec<String>,
}

impl Inventory {
    /// Judges the `items` of the namespace `app`. `saved` lists the claims whose data the generation has.
    pub fn of(app: &str, items: &[Item], backup: &Objects, saved: &[Key], directories: &[Directory]) -> Self {
        let (mut inventory, own) = (Self::default(), directories.iter().filter(|it| it.namespace == app));
        for directory in own.clone() {
            let failure = (directory.state == State::Failed).then_some("its backup failed");
            let gap = directory.reason_uncovered().or(failure);
            inventory.missing.extend(gap.map(|why| format!("{directory} is not in the backup: {why}")));
        }
        for claim in items.iter().map(|item| &item.source).filter(|key| *key.kind == kinds::PERSISTENT_VOLUME_CLAIM) {
            let Some(volume) = volume_of(backup, claim) else { continue };
            let is_directory = own.clone().any(|it| it.claim.as_ref() == Some(&claim.name));
            if saved.contains(claim) {
                inventory.saved.push((claim.name.clone(), Metadata::of_object(volume).name().into()));
            } else if is_directory {
                continue;
            } else if is_excluded(backup, claim) || !crate::restore::is_local(volume) {
                // A volume of another kind that has not opted out is a directory.
                inventory.excluded.push(format!("claim {}", claim.name));
            } else {
                inventory.missing.push(format!("claim {app}/{} is not in the backup", claim.name));
            }
        }
        inventory
    }
}
