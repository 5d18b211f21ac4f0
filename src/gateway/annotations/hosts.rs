//! The annotations that add names to a host, or redirect its root.

use super::parser::{Parser, list};

/// Maximum number of aliases of a host.
const MAX_ALIASES: usize = 100;

pub struct HostOptions {
    /// The path to which `/` redirects.
    pub app_root: Option<String>,
    /// Whether the name with or without `www.` redirects to the host.
    pub redirects_www: bool,
}

pub(super) fn read(parser: &mut Parser) -> HostOptions {
    // Aliases are applied before any Ingress is parsed, so only their errors are left to report.
    parser.try_read("server-alias", |all| match list(all).find(|name| alias(name).is_empty()) {
        Some(name) => Err(format!("{name:?} is skipped, since it is no host name and does not start with *.")),
        None if list(all).count() > MAX_ALIASES => Err(format!("only the first {MAX_ALIASES} names are used")),
        None => Ok(()),
    });
    let app_root = parser.try_read("app-root", |path| {
        let is_path = path.starts_with('/') && path != "/" && !path.contains(char::is_control);
        is_path.then(|| path.to_owned()).ok_or_else(|| "it must be a path below /".into())
    });
    HostOptions { app_root, redirects_www: parser.is_on("from-to-www-redirect") }
}

/// Returns the valid names in an Ingress's `server-alias`. A canary has none of its own.
pub fn aliases(parser: &mut Parser) -> Vec<String> {
    alias_names(parser.take("server-alias").filter(|_| !parser.is_on("canary")).unwrap_or_default())
}

/// Returns the valid names in the value of a `server-alias`.
pub fn alias_names(all: &str) -> Vec<String> {
    list(all).take(MAX_ALIASES).flat_map(alias).collect()
}

/// Returns the hosts that a name stands for. Like nginx, accepts names separated by spaces, and a leading dot for a
/// domain with its subdomains.
fn alias(names: &str) -> Vec<String> {
    let is_label = |label: &str| {
        (1..64).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let mut hosts = Vec::new();
    for name in names.split_whitespace().take(MAX_ALIASES).map(str::to_ascii_lowercase) {
        let domain = name.strip_prefix("*.").or(name.strip_prefix('.')).unwrap_or(&name);
        if name.len() > 253 || !domain.split('.').all(is_label) {
            return Vec::new();
        }
        hosts.extend(if name.starts_with('.') { vec![domain.to_owned(), format!("*{name}")] } else { vec![name] });
    }
    hosts
}
