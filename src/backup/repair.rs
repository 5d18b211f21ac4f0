//! Takes damaged packs out of the index, like `restic repair packs`.
//!
//! A backup stores only the blobs that the index lacks, so it would inherit damage for ever. Whoever finds a damaged
//! pack therefore marks it. A repair copies its intact blobs to a new pack and drops the rest from the index. The next
//! backup stores those again if the volume still has them, which also heals earlier generations. The damaged file stays
//! until a prune finds that no snapshot lacks anything.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, IndexFile, IndexId, IndexPack};

use crate::lock::Lock;
use crate::repository::Session;
use crate::storage::{self, INDEX, PACKS};
use crate::{Repository, Result};

/// Holds a file for each pack that awaits repair. It is only a hint: the repair reads the pack again.
const MARKS: &str = "skein/damaged";
/// Holds a file for each repaired pack with the ids of its lost blobs, as encrypted JSON, so that errors can name it.
pub const LOSSES: &str = "skein/lost";

/// The pack with which each blob was lost.
pub type Losses = BTreeMap<Id, Id>;

pub fn mark(repository: &Repository, pack: &Id) -> Result<()> {
    repository.storage.write(&storage::path(MARKS, pack), vec![Bytes::from_static(b"damaged\n")])
}

pub fn marked(repository: &Repository) -> Result<BTreeSet<Id>> {
    let mut packs = BTreeSet::new();
    packs.extend(repository.storage.list(MARKS)?.into_iter().map(|(id, _)| id));
    Ok(packs)
}

pub fn losses(repository: &Repository) -> Result<Losses> {
    let mut losses = Losses::new();
    for (pack, _) in repository.storage.list(LOSSES)? {
        let file = repository.storage.read(&storage::path(LOSSES, &pack), None)?.unwrap_or_default();
        let plain = repository.cipher.decrypt(&file).unwrap_or_default();
        let blobs: Vec<Id> = serde_json::from_slice(&plain).unwrap_or_default();
        losses.extend(blobs.into_iter().map(|blob| (blob, pack)));
    }
    Ok(losses)
}

/// Returns each pack in the index, and whether a file of the right size exists.
pub fn survey(session: &Session) -> Result<BTreeMap<Id, bool>> {
    // The index is read first, because a concurrent backup writes it last.
    let (mut indexed, mut sizes, mut packs) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    for file in session.rustic.stream_files::<IndexFile>()? {
        indexed.extend(file?.1.packs.iter().map(|pack| (*pack.id, u64::from(pack.pack_size()))));
    }
    sizes.extend(session.repository.storage.list(PACKS)?);
    packs.extend(indexed.into_iter().map(|(id, size)| (id, sizes.get(&id) == Some(&size))));
    Ok(packs)
}

/// Returns the packs that are marked, missing or of the wrong size.
pub fn suspects(session: &Session) -> Result<BTreeSet<Id>> {
    let mut packs = marked(&session.repository)?;
    packs.extend(survey(session)?.into_iter().filter(|(_, present)| !present).map(|(id, _)| id));
    Ok(packs)
}

/// Repairs all suspects under an exclusive lock. Each step adds before it removes, so it can be interrupted.
pub fn run(session: &Session, lock: &Lock) -> Result<()> {
    let (repository, suspects) = (&session.repository, suspects(session)?);
    if suspects.is_empty() {
        return Ok(());
    }
    let storage = &repository.storage;
    for (id, _) in storage.list(INDEX)? {
        let mut file: IndexFile = session.rustic.get_file(&IndexId::from(id))?;
        let mut changed = false;
        for pack in file.packs.iter_mut().filter(|pack| suspects.contains(&*pack.id)) {
            let data = storage.read(&storage::path(PACKS, &pack.id), None)?.unwrap_or_default();
            if storage::hash(&data) != *pack.id {
                *pack = salvage(repository, pack, &data)?;
                changed = true;
            }
        }
        if changed {
            file.packs.retain(|pack| !pack.blobs.is_empty());
            lock.check()?;
            storage.add(INDEX, repository.cipher.encrypt(&serde_json::to_vec(&file).expect("an index is JSON")))?;
            storage.remove(INDEX, &id)?;
        }
    }
    suspects.iter().try_for_each(|pack| storage.remove(MARKS, pack))
}

/// Copies the blobs whose MAC is right to a new pack, in restic's pack format, and records the others.
fn salvage(repository: &Repository, damaged: &IndexPack, data: &[u8]) -> Result<IndexPack> {
    let Repository { storage, cipher, .. } = repository;
    let (mut pack, mut body, mut header, mut lost) = (IndexPack::default(), Vec::new(), Vec::new(), Vec::new());
    for mut blob in damaged.blobs.iter().copied() {
        let location = blob.location;
        let encrypted = data.get(location.offset as usize..).and_then(|rest| rest.get(..location.length as usize));
        let Some(encrypted) = encrypted.filter(|encrypted| cipher.decrypt(encrypted).is_some()) else {
            lost.push(*blob.id);
            continue;
        };
        blob.location.offset = body.len() as u32;
        body.extend_from_slice(encrypted);
        header.push(u8::from(blob.tpe == BlobType::Tree) | u8::from(location.uncompressed_length.is_some()) << 1);
        header.extend(location.length.to_le_bytes());
        header.extend(location.uncompressed_length.iter().flat_map(|length| length.get().to_le_bytes()));
        header.extend(hex::decode(blob.id.to_hex().as_str()).expect("it was just encoded"));
        pack.blobs.push(blob);
    }
    let lost = cipher.encrypt(&serde_json::to_vec(&lost).expect("ids are JSON"));
    storage.write(&storage::path(LOSSES, &damaged.id), vec![lost.into()])?;
    if !pack.blobs.is_empty() {
        let header = cipher.encrypt(&header);
        body.extend_from_slice(&header);
        body.extend((header.len() as u32).to_le_bytes());
        pack.id = storage.add(PACKS, body)?.into();
    }
    Ok(pack)
}
