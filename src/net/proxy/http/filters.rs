//! Applies a rule's filters.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Response};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::sync::{Semaphore, oneshot};

use skein_routing::http::{
    Auth, CHALLENGE_PATH, Cors, Filter, PathRewrite, Redirect, RouteMatch, Rule, Upstream, VARIABLES, normalize,
};

use super::bodies::ResponseBody;
use super::log::RequestRecord;
use super::request_body::RequestBody;
use super::{headers, upstream};

/// Timeout for mirror and auth subrequests.
const SUBREQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits mirror requests in flight, so a slow mirror receives fewer.
static MIRRORS: Semaphore = Semaphore::const_new(256);

/// A response from the gateway itself, `None` to continue with the request, or an error status.
type Outcome = Result<Option<Response<ResponseBody>>, u16>;

/// A request passing through its filters.
pub(super) struct FilterChain<'a> {
    pub record: &'a RequestRecord,
    pub route_match: &'a RouteMatch,
    pub host: &'a str,
    pub path: &'a str,
    pub head: Parts,
    pub body: RequestBody,
    /// The CORS origin that may read the response.
    pub origin: Option<HeaderValue>,
}

impl FilterChain<'_> {
    pub async fn run(&mut self, steps: [&[Filter]; 2]) -> Outcome {
        let client = *self.record.connection.client.from.ip();
        for filter in steps[0].iter().chain(steps[1]) {
            let mut own = None;
            match filter {
                Filter::Fail(status) => return Err(*status),
                Filter::Allow(ranges) if !ranges.iter().any(|range| range.contains(&client)) => return Err(403),
                Filter::Deny(ranges) if ranges.iter().any(|range| range.contains(&client)) => return Err(403),
                Filter::Redirect(to) => return redirect(&self.location(to), to.status),
                Filter::Location(url, status) => return redirect(&self.expand(url), *status),
                Filter::Secure if self.record.connection.sni.is_none() && !self.path.starts_with(CHALLENGE_PATH) => {
                    return redirect(&self.expand("https://$host$request_uri"), 308);
                }
                Filter::BodyLimit(limit) => self.limit(*limit)?,
                Filter::Request(edit) => headers::edit(&mut self.head.headers, edit),
                Filter::Host(host) => self.set(header::HOST, host)?,
                Filter::Path(new) if new.is_url() => return redirect(&self.target(Some(new)), 302),
                Filter::Path(new) => self.rewrite(new)?,
                Filter::Cors(cors) => own = self.cors(cors),
                Filter::Auth(auth) => own = self.authorize(auth).await?,
                Filter::Allow(_) | Filter::Deny(_) | Filter::Secure | Filter::Mirror(..) | Filter::Response(_) => {}
            }
            if own.is_some() {
                return Ok(own);
            }
        }
        for filter in steps[0].iter().chain(steps[1]) {
            if let Filter::Mirror(to, some, of) = filter
                && rand::random_range(0..*of) < *some
            {
                self.mirror(to.clone());
            }
        }
        Ok(None)
    }

    fn set(&mut self, name: HeaderName, value: &str) -> Result<(), u16> {
        self.head.headers.insert(name, value.parse().or(Err(500_u16))?);
        Ok(())
    }

    fn limit(&mut self, limit: u64) -> Result<(), u16> {
        if let RequestBody::Streaming(streaming) = &mut self.body {
            streaming.left = limit;
        }
        if self.body.size_hint().lower() > limit { Err(413) } else { Ok(()) }
    }

    fn rewrite(&mut self, new: &PathRewrite) -> Result<(), u16> {
        self.head.uri = self.target(Some(new)).parse().or(Err(500_u16))?;
        // Joining the parts may have turned `/files..` into a `..` segment.
        normalize(self.head.uri.path()).map(drop).ok_or(400)
    }

    /// Returns the path and the query.
    fn target(&self, new: Option<&PathRewrite>) -> String {
        let mut target = new.map_or_else(
            || self.record.uri.path().to_owned(),
            |new| self.route_match.rewritten(self.record.uri.path(), new),
        );
        if let Some(query) = self.record.uri.query().filter(|_| !new.is_some_and(PathRewrite::drops_query)) {
            target.extend([if target.contains('?') { "&" } else { "?" }, query]);
        }
        target
    }

    fn location(&self, to: &Redirect) -> String {
        let connection = &self.record.connection;
        let scheme = to.scheme.as_deref().unwrap_or(connection.scheme());
        let port = to.port.or(to.scheme.is_none().then_some(connection.client.to.port()));
        let port =
            port.filter(|port| !matches!((scheme, port), ("http", 80) | ("https", 443))).map(|port| format!(":{port}"));
        format!(
            "{scheme}://{}{}{}",
            to.host.as_deref().unwrap_or(self.host),
            port.unwrap_or_default(),
            self.target(to.path.as_ref())
        )
    }

    /// Substitutes the common nginx variables. Substituted values are not expanded again.
    fn expand(&self, template: &str) -> String {
        let target = self.target(None);
        let escaped = utf8_percent_encode(&target, NON_ALPHANUMERIC).to_string();
        let values: [&str; VARIABLES.len()] = [
            self.record.connection.scheme(),
            self.host,
            self.record.authority(),
            self.head.method.as_str(),
            &target,
            &escaped,
        ];
        let mut parts = template.split('$');
        let first = parts.next();
        let filled = |part| {
            VARIABLES
                .into_iter()
                .zip(values)
                .find_map(|(name, value)| Some([value, str::strip_prefix(part, name)?]))
                .unwrap_or(["$", part])
        };
        first.into_iter().chain(parts.flat_map(filled)).collect()
    }

    /// Records the allowed origin, and responds if this is a CORS preflight request.
    fn cors(&mut self, cors: &Cors) -> Option<Response<ResponseBody>> {
        let requested = &self.head.headers;
        self.origin = Some(requested.get(header::ORIGIN)?.clone())
            .filter(|origin| origin.to_str().is_ok_and(|origin| cors.allows(origin)));
        let method =
            requested.get(header::ACCESS_CONTROL_REQUEST_METHOD).filter(|_| self.head.method == Method::OPTIONS)?;
        let allowed = |list: &str, requested: Option<&HeaderValue>| {
            if list == "*" { requested.cloned() } else { non_empty_header(list) }
        };
        let granted = [
            (header::ACCESS_CONTROL_ALLOW_METHODS, allowed(&cors.methods, Some(method))),
            (
                header::ACCESS_CONTROL_ALLOW_HEADERS,
                allowed(&cors.headers, requested.get(header::ACCESS_CONTROL_REQUEST_HEADERS)),
            ),
            (header::ACCESS_CONTROL_MAX_AGE, Some(cors.seconds.into())),
        ];
        let mut response = ResponseBody::local(204, "");
        response.headers_mut().extend(
            granted.into_iter().filter(|_| self.origin.is_some()).filter_map(|(name, value)| Some((name, value?))),
        );
        Some(response)
    }

    async fn authorize(&mut self, auth: &Auth) -> Outcome {
        let (rule, head) = (
            Rule { request_timeout: Some(SUBREQUEST_TIMEOUT), ..Rule::default() },
            self.auth_request(auth).ok_or(500_u16)?,
        );
        // Many servers treat underscores in header names as dashes.
        let is_auth_header = |name: &HeaderName| {
            auth.headers
                .iter()
                .any(|ours| ours.replace('_', "-").eq_ignore_ascii_case(&name.as_str().replace('_', "-")))
        };
        for forged in self.head.headers.keys().filter(|name| is_auth_header(name)).cloned().collect::<Vec<_>>() {
            self.head.headers.remove(forged);
        }
        let refusals = &self.record.connection.shared.gateway.refusals;
        let verdict =
            upstream::send(&self.record.connection, &auth.to, &rule, head, RequestBody::Buffered(Bytes::new()))
                .await
                .map_err(|error| if refusals.record(&self.record.route, &error) { 503_u16 } else { 500 })?;
        let auth_headers = verdict.headers();
        let mut response = match (verdict.status().as_u16(), &auth.sign_in) {
            (200..300, _) => {
                self.head.headers.extend(
                    auth_headers
                        .iter()
                        .filter(|(name, _)| is_auth_header(name))
                        .map(|(name, value)| (name.clone(), value.clone())),
                );
                return Ok(None);
            }
            (401, Some(url)) => redirect(&self.expand(url), 302)?.ok_or(500_u16)?,
            (status @ (401 | 403), _) => ResponseBody::local(status, ""),
            _ => return Err(500),
        };
        let passed =
            auth_headers.iter().filter(|(name, _)| [header::WWW_AUTHENTICATE, header::SET_COOKIE].contains(name));
        response.headers_mut().extend(passed.map(|(name, value)| (name.clone(), value.clone())));
        Ok(Some(response))
    }

    /// Builds the auth subrequest: the request without its body, with the original URL and method in headers.
    fn auth_request(&self, auth: &Auth) -> Option<Parts> {
        let mut head = self.head.clone();
        (head.method, head.uri) = (Method::GET, self.expand(&auth.path).parse().ok()?);
        headers::strip(&mut head.headers);
        head.headers.remove(header::CONTENT_LENGTH);
        let templates = [
            ("host", auth.host.as_str()),
            ("x-original-url", "$scheme://$http_host$request_uri"),
            ("x-original-method", "$request_method"),
            ("x-original-uri", "$request_uri"),
            ("x-forwarded-method", "$request_method"),
            ("x-forwarded-uri", "$request_uri"),
            ("x-auth-request-redirect", "$request_uri"),
        ];
        for (name, template) in templates {
            head.headers.insert(name, self.expand(template).parse().ok()?);
        }
        Some(head)
    }

    fn mirror(&mut self, to: Upstream) {
        let Ok(permit) = MIRRORS.try_acquire() else { return };
        let (body_tx, body) = oneshot::channel();
        match &mut self.body {
            RequestBody::Buffered(bytes) => drop(body_tx.send(bytes.clone())),
            RequestBody::Streaming(streaming) => streaming.mirrors.push(body_tx),
        }
        let (connection, head) = (Arc::clone(&self.record.connection), self.head.clone());
        tokio::spawn(tokio::time::timeout(SUBREQUEST_TIMEOUT, async move {
            let mut response =
                upstream::send(&connection, &to, &Rule::default(), head, RequestBody::Buffered(body.await.ok()?))
                    .await
                    .ok()?;
            while let Some(Ok(_)) = response.frame().await {}
            Some(permit)
        }));
    }
}

/// Applies the response filters.
pub(super) fn apply_to_response(steps: [&[Filter]; 2], origin: Option<&HeaderValue>, response: &mut HeaderMap) {
    for filter in steps.into_iter().flatten() {
        match filter {
            Filter::Response(edit) => headers::edit(response, edit),
            Filter::Cors(cors) => {
                response.append(header::VARY, HeaderValue::from_static("Origin"));
                let granted = [
                    (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.cloned()),
                    (
                        header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
                        cors.credentials.then(|| HeaderValue::from_static("true")),
                    ),
                    (header::ACCESS_CONTROL_EXPOSE_HEADERS, non_empty_header(&cors.exposed)),
                ];
                for (name, value) in granted {
                    response.remove(&name);
                    response.extend(origin.and(value).map(|value| (name, value)));
                }
            }
            _ => {}
        }
    }
}

fn non_empty_header(list: &str) -> Option<HeaderValue> {
    list.parse().ok().filter(|_| !list.is_empty())
}

fn redirect(to: &str, status: u16) -> Outcome {
    let mut response = ResponseBody::local(status, "");
    response.headers_mut().insert(header::LOCATION, to.parse().or(Err(500_u16))?);
    Ok(Some(response))
}
