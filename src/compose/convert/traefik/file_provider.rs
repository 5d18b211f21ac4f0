//! Reads the dynamic configuration of Traefik's file provider.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::proxy::{self, Proxy};
use crate::convert::value::text;
use crate::diagnostic::Position;
use crate::load::flat::Setting;

/// Maximum size of all files together, with their variables and aliases expanded.
const MAX_TOTAL_BYTES: usize = 4 << 20;

/// One file.
pub struct DynamicFile {
    pub settings: Vec<Setting>,
    /// Its routers and middlewares as the labels of a service, with `@file` after their names.
    pub as_service: Value,
}

impl DynamicFile {
    /// Returns a line of the router `NAME@file`, if it is in this file.
    pub fn position(&self, router: &str) -> Option<Position> {
        let prefix = format!("http.routers.{}.", router.strip_suffix("@file")?);
        self.settings.iter().find(|it| it.key.starts_with(&prefix)).map(|it| it.at.clone())
    }
}

/// Returns the files that the static configuration names, or the reason why one is unknown.
pub fn read(proxy: &Proxy<'_>) -> Result<Vec<DynamicFile>, String> {
    let mut paths: Vec<_> = proxy.option("providers.file.filename").map(PathBuf::from).into_iter().collect();
    if let Some(dir) = proxy.option("providers.file.directory") {
        paths = proxy.mounts.walk(Path::new(dir))?;
        let is_read = |it: &std::ffi::OsStr| ["toml", "yaml", "yml"].iter().any(|known| it.eq_ignore_ascii_case(known));
        paths.retain(|path| path.extension().is_some_and(is_read));
    }
    let (mut files, mut bytes) = (Vec::new(), 0);
    for path in paths {
        let (place, template) = proxy.mounts.require(&path)?;
        let settings = proxy::parse(&place, &expand(&place, &template, proxy.spec.environment().json())?, &path)?;
        bytes += settings.iter().map(|it| it.key.len() + it.value.as_ref().map_or(0, String::len)).sum::<usize>();
        check_size(bytes)?;
        files.push(DynamicFile { as_service: as_service(&settings), settings });
    }
    Ok(files)
}

/// Substitutes `{{ env "NAME" }}`. Any other action of Go's templates is an error, unless its line is a comment.
fn expand(file: &Position, template: &str, environment: &Value) -> Result<String, String> {
    let mut expanded = String::new();
    for (line, mut rest) in (1..).zip(template.split_inclusive('\n')) {
        let is_comment = rest.trim_start().starts_with('#');
        while let Some((before, action)) = rest.split_once("{{").filter(|_| !is_comment) {
            let (name, after) = variable(action)
                .ok_or_else(|| format!("{}:{line} has a template other than {{{{ env \"NAME\" }}}}", file.file))?;
            expanded.extend([before, text(&environment[name])]);
            check_size(expanded.len())?;
            rest = after;
        }
        expanded.push_str(rest);
    }
    Ok(expanded)
}

/// Returns the variable's name in `env "NAME" }}`, and the text after it.
fn variable(action: &str) -> Option<(&str, &str)> {
    let (action, after) = action.split_once("}}")?;
    let name = action.trim().strip_prefix("env ")?.trim().strip_prefix(['"', '`'])?.strip_suffix(['"', '`'])?;
    (!name.contains(['"', '`'])).then_some((name, after))
}

fn check_size(bytes: usize) -> Result<(), String> {
    if bytes > MAX_TOTAL_BYTES {
        return Err(format!("the files of Traefik's file provider are larger than {} MiB", MAX_TOTAL_BYTES >> 20));
    }
    Ok(())
}

fn as_service(settings: &[Setting]) -> Value {
    let mut service = json!({});
    for Setting { key, value, .. } in settings {
        if let [protocol, kind, name, option] = key.splitn(4, '.').collect::<Vec<_>>()[..]
            // An empty section, as in `compress: {}`, turns its feature on. An empty option is the same as none.
            && let Some(value) = value.as_deref().or((!option.contains('.')).then_some("true"))
        {
            service["labels"][format!("traefik.{protocol}.{kind}.{name}@file.{option}")] = value.into();
        }
    }
    service
}
