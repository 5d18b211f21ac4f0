//! Authentication and authorization.

pub mod authorize;
pub mod client_certificate;
pub mod credentials;
pub mod impersonate;
pub mod oidc;
pub mod request;
pub mod revocation;
mod token_cache;
pub mod ui_login;
pub mod user_info;
