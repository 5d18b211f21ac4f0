//! The small languages in a project's files: YAML, variables, env files, commands, ports and mounts.

pub mod dotenv;
pub mod encoding;
mod repair;
mod scalar;
pub mod short;
pub mod template;
pub mod words;
pub mod yaml;
