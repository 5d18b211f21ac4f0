//! `/healthz`, `/livez` and `/readyz`, and their single checks, such as `/readyz/ping`.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use axum::body::Body;
use axum::http::{Response, StatusCode};

use crate::serving::params::Params;
use crate::serving::respond;
use crate::serving::state::Api;
use crate::serving::status::Status;

/// Serves `path`, which is the health `endpoint` or one of its checks.
///
/// # Errors
/// 404 for an unknown check.
pub fn serve(api: &Api, endpoint: &str, path: &str, params: &Params) -> Result<Response<Body>, Status> {
    let mut checks = vec![("ping", true), ("snapshot", api.handle.snapshots().has_changed().is_ok())];
    if endpoint == "readyz" {
        checks.push(("shutdown", !api.shutdown.is_cancelled()));
    }
    let (is_healthy, text) = match path.trim_matches('/').split_once('/') {
        None => report(endpoint, &checks, params),
        Some((_, name)) => match checks.iter().find(|check| check.0 == own_name(name)) {
            Some((_, true)) => (true, "ok".to_owned()),
            Some((_, false)) => (false, "internal server error: the agent is stopping\n".to_owned()),
            None => return Err(Status::no_such_path()),
        },
    };
    let code = if is_healthy { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR };
    Ok(respond::with_type(code, "text/plain; charset=utf-8", text))
}

/// Returns the check that stands for upstream's check `name`.
fn own_name(name: &str) -> &str {
    match name {
        "log" => "ping",
        "etcd" | "etcd-readiness" | "informer-sync" | "autoregister-completion" => "snapshot",
        _ if name.starts_with("poststarthook/") => "snapshot",
        _ => name,
    }
}

/// Returns whether all checks that are not excluded pass, and the text of the response.
fn report(endpoint: &str, checks: &[(&str, bool)], params: &Params) -> (bool, String) {
    let excluded = params.all("exclude").flat_map(|names| names.split(',')).map(|name| own_name(name.trim()));
    let (mut excluded, mut text, mut is_healthy): (BTreeSet<&str>, _, _) = (excluded.collect(), String::new(), true);
    for (name, passes) in checks {
        let (sign, result) = match (excluded.remove(name), passes) {
            (true, _) => ('+', "excluded: ok"),
            (false, true) => ('+', "ok"),
            (false, false) => ('-', "failed: reason withheld"),
        };
        is_healthy &= sign == '+';
        let _ = writeln!(text, "[{sign}]{name} {result}");
    }
    if !excluded.is_empty() {
        let unknown: Vec<_> = excluded.iter().map(|name| format!("{name:?}")).collect();
        let _ = writeln!(text, "warn: some health checks cannot be excluded: no matches for {}", unknown.join(","));
    }
    match (is_healthy, params.tristate("verbose")) {
        (true, None) => (true, "ok".to_owned()),
        (true, Some(_)) => (true, format!("{text}{endpoint} check passed\n")),
        (false, _) => (false, format!("{text}{endpoint} check failed\n")),
    }
}
