//! The `pods/log` subresource.

use axum::body::Body;
use axum::http::{Response, StatusCode};
use futures_util::StreamExt as _;

use skein_base::time::Wall;
use skein_io::LogOptions;
use skein_object::Key;

use crate::serving::params::Params;
use crate::serving::respond;
use crate::serving::state::Api;
use crate::serving::status::{Cause, Details, Status};
use crate::sessions::containers::{container, container_id};

/// Handles `GET .../pods/NAME/log`.
///
/// # Errors
/// 404 if the pod does not exist; 400 if the container is ambiguous, unknown, or has no log yet.
pub async fn log(api: &Api, key: &Key, params: &Params, now: Wall) -> Result<Response<Body>, Status> {
    let options = options(&key.name, params, now)?;
    let pod = api.handle.snapshot().get(key).ok_or_else(|| Status::not_found(key))?.value();
    let container = container(&pod, params.text("container"))?;
    let id = container_id(&pod, &container, options.previous)?;
    let node = pod["spec"]["nodeName"].as_str().unwrap_or_default();
    let stream = api.containers.open(node, &id, options).await.map_err(Status::internal)?;
    let logged = key.clone();
    // The response headers are already sent, so an error can only end the body.
    let stream = stream
        .inspect(move |chunk| {
            if let Err(error) = chunk {
                tracing::debug!(pod = %logged, %error, "log ended");
            }
        })
        .take_while(|chunk| std::future::ready(chunk.is_ok()))
        .take_until(api.shutdown.clone().cancelled_owned());
    Ok(respond::with_type(StatusCode::OK, "text/plain", Body::from_stream(stream)))
}

/// Reads and validates the parameters of a request for the log of `pod`.
pub(crate) fn options(pod: &str, params: &Params, now: Wall) -> Result<LogOptions, Status> {
    let unsigned = |n: Option<i64>| n.and_then(|n| u64::try_from(n).ok());
    let (tail, limit) = (params.number("tailLines")?, params.number("limitBytes")?);
    let seconds = params.number("sinceSeconds")?;
    let time = params.text("sinceTime").map(|text| {
        let parsed = text.parse::<jiff::Timestamp>();
        parsed.map(jiff::Timestamp::as_second).map_err(|e| Status::bad_request(format!("sinceTime: {e}")))
    });
    let causes = causes(params, tail, limit, seconds);
    if !causes.is_empty() {
        let details = Details { name: pod.into(), kind: "PodLogOptions", causes, ..Details::default() };
        return Err(Status::invalid(details));
    }
    let ago = seconds.map(|s| now.millis().div_euclid(1000).saturating_sub(s));
    Ok(LogOptions {
        follow: params.flag("follow"),
        tail_lines: unsigned(tail),
        since: ago.or(time.transpose()?),
        timestamps: params.flag("timestamps"),
        limit_bytes: unsigned(limit),
        previous: params.flag("previous"),
    })
}

fn causes(params: &Params, tail: Option<i64>, limit: Option<i64>, seconds: Option<i64>) -> Vec<Cause> {
    let cause = |reason: &str, field: &str, message| Cause { reason: reason.into(), message, field: field.into() };
    let at_least = |field: &str, number: Option<i64>, min: i64| {
        let bound = if min == 0 { "greater than or equal to 0" } else { "greater than 0" };
        let message = format!("Invalid value: {}: must be {bound}", number.filter(|number| *number < min)?);
        Some(cause("FieldValueInvalid", field, message))
    };
    let since = if seconds.is_some() && params.text("sinceTime").is_some() {
        let message = "Forbidden: at most one of `sinceTime` or `sinceSeconds` may be specified";
        Some(cause("FieldValueForbidden", "[]", message.into()))
    } else {
        at_least("sinceSeconds", seconds, 1)
    };
    [at_least("tailLines", tail, 0), at_least("limitBytes", limit, 1), since].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_and_checked() {
        let read = |query: &str| options("web", &Params::parse(query), Wall::from_secs(1000));
        let all = read("follow=true&tailLines=5&sinceSeconds=60&timestamps=true&limitBytes=100").unwrap();
        let expected = LogOptions {
            follow: true,
            tail_lines: Some(5),
            since: Some(940),
            timestamps: true,
            limit_bytes: Some(100),
            previous: false,
        };
        assert_eq!(all, expected);
        assert_eq!(read("sinceTime=1970-01-01T00:01:00Z").unwrap().since, Some(60));
        for (query, code) in [
            ("tailLines=-1", 422),
            ("limitBytes=0", 422),
            ("sinceSeconds=0", 422),
            ("sinceSeconds=5&sinceTime=1970-01-01T00:01:00Z", 422),
            ("sinceTime=yesterday", 400),
            ("tailLines=all", 400),
        ] {
            assert_eq!(read(query).unwrap_err().code, code, "{query}");
        }
        let message = read("tailLines=-1").unwrap_err().message;
        let expected_error = "Invalid value: -1: must be greater than or equal to 0";
        assert_eq!(message, format!("PodLogOptions \"web\" is invalid: tailLines: {expected_error}"));
    }
}
