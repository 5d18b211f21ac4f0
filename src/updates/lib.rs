//! The sans-IO policies and records of updates, rollbacks, the volume trash and scheduled backups.
