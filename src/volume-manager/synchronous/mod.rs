//! Synchronous volumes: the agent's part. It starts and supervises the helpers of `skein_volume_blockdev`.
//!
//! The data of such a volume is one *volume file* in the place of the directory `data-N`, and its replica is one in the
//! place of `copy/data`. So the renames of a failover, a rollback and the trash work on either form, and no pod can
//! change which form it is. Pods, syncs and backups use the mounted files, `VOLUME/mount-N/data`. A checkpoint is a copy of
//! the file, and so is the seed of a new replica.
//!
//! Invariants:
//! * *The record goes before the file*: a volume file is replaced only once the binding names no replica as in sync.
//! * *A replica with synced writes that the primary may lack is set aside*, and never overwritten or deleted.

pub(crate) mod blocks;

mod comparison;
mod convert;
mod damage;
mod helper;
mod link;
mod probe;
mod reader;
mod repair;
mod room;
mod saved_blocks;
mod seed;
mod served;
mod size;
mod supervised;
mod supervisor;
mod turn;
mod verify;

pub use helper::{COMMAND, run_helper};
pub use link::is_link;
pub use repair::repair;
pub use supervised::go_alone;

pub(crate) use convert::is_converting;
pub(crate) use damage::{distrust_if_damaged, note_switch};
pub(crate) use link::PendingLinks;
pub(crate) use reader::Reader;
pub(crate) use repair::{REPAIR_COMMAND, copy_sparse};
pub(crate) use saved_blocks::{SavedBlocks, Vouched};
pub(crate) use seed::Seeded;
pub(crate) use served::{Served, is_mounted};
pub(crate) use supervised::{ALONE_COMMAND, Supervisors};
