//! Administration: the admin socket, join tokens, backups, history, upgrades, removal and cleanup.

pub mod backup;
pub mod farewell;
pub mod history;
pub mod invite;
pub mod orders;
pub mod upgrade;
pub mod vacate;
