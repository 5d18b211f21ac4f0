//! Administration: the admin socket, join tokens, backups, history, upgrades, removal and cleanup.

pub mod admin_socket;
pub mod backup;
pub mod cleanup;
pub mod delegated;
pub mod history;
pub mod join_token;
pub mod removal;
pub mod request;
mod token_addresses;
pub mod upgrade;
pub mod volume_files;
