//! Scans Traefik's static configuration file, YAML or TOML, for settings that restrict access.

use std::io::ErrorKind;
use std::path::Path;

use serde_json::Value;

use crate::convert::context::Context;
use crate::convert::value::{items, text};

/// The places where Traefik looks for the file, without its extension.
const DEFAULT_PATHS: [&str; 3] = ["/etc/traefik/traefik", "/root/.config/traefik", "/traefik"];
/// The keys that can guard an entry point or hide a container.
const GUARD_KEYS: [&str; 3] = ["middlewares", "options", "constraints"];
const MAX_FILE_BYTES: usize = 1 << 20;

/// Returns whether the file of the Traefik service `spec` turns `exposedByDefault` off. `options` are its flags.
///
/// # Errors
/// Returns the reason to close all routes: the file may have a guard, or cannot be read.
pub fn scan(cx: &Context<'_>, spec: &Value, options: &[(String, String)]) -> Result<bool, String> {
    let named = options.iter().find(|(key, _)| key == "configfile").map(|(_, path)| path.clone());
    let is_required = named.is_some() || !options.iter().any(|(key, _)| key.starts_with("providers."));
    let defaults = DEFAULT_PATHS.iter().flat_map(|path| ["toml", "yaml", "yml"].map(|it| format!("{path}.{it}")));
    for path in named.into_iter().chain(defaults) {
        let fault = |why: &str| format!("Traefik's file {path:?} {why}; replace the file with flags in `command`");
        let Some(contents) = read(cx, spec, &Path::new("/").join(&path)).map_err(fault)? else { continue };
        let lines = || contents.lines().filter(|line| !line.trim_start().starts_with('#'));
        if let Some(key) = GUARD_KEYS.iter().find(|key| lines().any(|line| line.contains(**key))) {
            return Err(fault(&format!("has {key:?}, which may restrict access")));
        }
        let mut values = lines().filter_map(|line| Some(line.split_once("exposedbydefault")?.1));
        return Ok(values.any(|value| !value.trim_start_matches([':', '=', ' ', '"']).starts_with("true")));
    }
    if is_required {
        return Err("Traefik's configuration file is not on this machine; replace it with flags in `command`".into());
    }
    Ok(false)
}

/// Returns the file that is mounted at `path`, in lower case.
fn read(cx: &Context<'_>, spec: &Value, path: &Path) -> Result<Option<String>, &'static str> {
    let target = |mount: &Value| Path::new("/").join(mount["target"].as_str().unwrap_or(text(&mount["source"])));
    if items(&spec["configs"]).iter().any(|config| target(config) == path) {
        return Err("is a config, which is not read");
    }
    let binds = items(&spec["volumes"]).iter().filter(|mount| mount["type"] == "bind");
    let covering = binds.filter_map(|mount| Some((text(&mount["source"]), path.strip_prefix(target(mount)).ok()?)));
    let Some((source, rest)) = covering.min_by_key(|(_, rest)| rest.as_os_str().len()) else { return Ok(None) };
    let file: std::path::PathBuf = Path::new(source).iter().chain(rest).collect();
    match cx.files.read(&file, MAX_FILE_BYTES) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).to_ascii_lowercase())),
        Err(error) if error.kind() == ErrorKind::NotFound && file != Path::new(source) => Ok(None),
        Err(_) => Err("cannot be read on this machine"),
    }
}
