//! HTTP probes: one GET request, as in the kubelet's prober (pkg/probe/http).

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::header::{
    ACCEPT, CONNECTION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, LOCATION, TRAILER, TRANSFER_ENCODING, USER_AGENT,
};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio_util::io::{ReaderStream, StreamReader};

use skein_io::tls::insecure_client_config;

use super::probe_dial::{dial, join_host_port};

/// Maximum number of redirects, as in Go's client.
const MAX_REDIRECTS: usize = 10;
/// Maximum number of body bytes read, as in the kubelet.
const BODY_LIMIT: usize = 10 * 1024;
/// Maximum number of bytes read from a connection. It exceeds hyper's limit for a response head plus [`BODY_LIMIT`].
const MAX_RESPONSE_BYTES: u64 = 512 * 1024;
/// Maximum length of a redirect target, which is parsed without yielding.
const MAX_LOCATION_BYTES: usize = 16 * 1024;
/// Maximum size of one read.
const READ_BYTES: usize = 2 * 1024;
/// A usual response takes one read for its head and one for its body.
const READS_BEFORE_YIELD: usize = 2;
pub const AGENT: &str = "kube-probe/1.37";

/// The target of an HTTP probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// Whether to use TLS.
    pub https: bool,
    /// The host.
    pub host: String,
    /// The port.
    pub port: u16,
    /// Path and query, as the user wrote them.
    pub path: String,
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.https { "https" } else { "http" };
        write!(f, "{scheme}://{}{}", join_host_port(&self.host, self.port), self.target())
    }
}

impl Url {
    /// Returns the request target: the user's path and query, URL-encoded and without a fragment.
    fn target(&self) -> String {
        let written = self.path.split_once('#').map_or(self.path.as_str(), |(path, _)| path);
        let (path, query) = written.split_once('?').map_or((written, None), |(path, query)| (path, Some(query)));
        let Ok(mut url) = url::Url::parse("http://host") else { return "/".into() };
        url.set_path(path);
        url.set_query(query);
        target_of(&url)
    }

    /// Resolves a redirect; `None` if it leads to another host.
    ///
    /// # Errors
    /// Fails if `location` is invalid or has an unsupported scheme.
    fn follow(&self, location: &str) -> Result<Option<Self>, String> {
        if location.len() > MAX_LOCATION_BYTES {
            return Err(format!("Location header is longer than {MAX_LOCATION_BYTES} bytes"));
        }
        let broken = |why: &dyn fmt::Display| format!("failed to parse Location header {location:?}: {why}");
        let here = url::Url::parse(&self.to_string()).map_err(|e| broken(&e))?;
        let next = here.join(location).map_err(|e| broken(&e))?;
        if next.host_str() != here.host_str() {
            return Ok(None);
        }
        let https = match next.scheme() {
            "http" => false,
            "https" => true,
            other => return Err(format!("unsupported protocol scheme {other:?}")),
        };
        let port = next.port_or_known_default().unwrap_or(self.port);
        Ok(Some(Self { https, host: self.host.clone(), port, path: target_of(&next) }))
    }
}

fn target_of(url: &url::Url) -> String {
    url[url::Position::BeforePath..url::Position::AfterQuery].to_owned()
}

/// Gets `url`; succeeds with a status from 200 to 399. Redirects are followed on the same host; one to another host is
/// a success, as in Kubernetes.
pub async fn get(url: Url, headers: &[(String, String)], limit: Duration) -> Result<String, String> {
    evaluate(&get_with_timeout(url, headers, limit).await?)
}

/// Gets `url` for a lifecycle hook, which succeeds on any response.
pub async fn call_hook(url: Url, headers: &[(String, String)], limit: Duration) -> Result<String, String> {
    get_with_timeout(url, headers, limit).await.map(|_| String::new())
}

async fn get_with_timeout(url: Url, headers: &[(String, String)], limit: Duration) -> Result<ProbeResponse, String> {
    let requested = url.clone();
    match tokio::time::timeout(limit, get_following(url, headers)).await {
        Ok(result) => result,
        Err(_) => Err(format!(
            "Get \"{requested}\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
        )),
    }
}

async fn get_following(mut url: Url, headers: &[(String, String)]) -> Result<ProbeResponse, String> {
    let mut headers = headers.to_vec();
    for _ in 0..MAX_REDIRECTS {
        let failed = |e: String| format!("Get \"{url}\": {e}");
        let response = get_once(&url, &headers).await.map_err(failed)?;
        let Some(location) = &response.location else { return Ok(response) };
        let Some(next) = url.follow(location).map_err(failed)? else { return Ok(response) };
        if url::Url::parse(location).is_ok() {
            // An absolute URL overrides the user's `Host` header.
            headers.retain(|(name, _)| !name.eq_ignore_ascii_case("host"));
        }
        url = next;
    }
    Err(format!("Get \"{url}\": stopped after {MAX_REDIRECTS} redirects"))
}

/// Evaluates a response. A success carries a warning message, which is usually empty.
fn evaluate(response: &ProbeResponse) -> Result<String, String> {
    match response.status.as_u16() {
        200..300 => Ok(String::new()),
        300..400 => Ok(format!("Probe terminated redirects, Response body: {}", response.body)),
        status => Err(format!("HTTP probe failed with statuscode: {status}")),
    }
}

/// The relevant parts of an HTTP response.
struct ProbeResponse {
    status: StatusCode,
    /// The redirect target, if any.
    location: Option<String>,
    /// The start of the body.
    body: String,
}

async fn get_once(url: &Url, headers: &[(String, String)]) -> Result<ProbeResponse, String> {
    let request = request(url, headers)?;
    let (reader, writer) = tokio::io::split(dial(&url.host, url.port).await?);
    let stream = tokio::io::join(throttle(reader), writer);
    if !url.https {
        return send(stream, request).await;
    }
    let name = ServerName::try_from(url.host.clone()).map_err(|e| e.to_string())?;
    let connector = tokio_rustls::TlsConnector::from(insecure_client_config());
    // Boxed, so that a plain probe does not carry the state of TLS.
    Box::pin(async { send(connector.connect(name, stream).await.map_err(|e| e.to_string())?, request).await }).await
}

/// Limits the input and yields between small reads, because a probe may share its thread with the heartbeats. hyper
/// skips any number of 1xx responses, and would parse tens of megabytes of them in one poll.
fn throttle(reader: impl AsyncRead + Send + 'static) -> impl AsyncRead + Unpin + Send {
    let chunks = ReaderStream::with_capacity(reader.take(MAX_RESPONSE_BYTES), READ_BYTES);
    let chunks = chunks.enumerate().then(|(index, chunk)| async move {
        if index >= READS_BEFORE_YIELD {
            tokio::task::yield_now().await;
        }
        chunk
    });
    StreamReader::new(chunks.boxed())
}

async fn send<S>(stream: S, request: Request<Empty<Bytes>>) -> Result<ProbeResponse, String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let describe = |error: hyper::Error| if error.is_incomplete_message() { "EOF".into() } else { error.to_string() };
    let mut client = hyper::client::conn::http1::Builder::new();
    // Match Go's header case: some minimal servers match `Host:` case-sensitively.
    client.title_case_headers(true);
    let (mut sender, connection) = client.handshake(TokioIo::new(stream)).await.map_err(describe)?;
    // The request and the connection are both dropped on return.
    let response = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let redirects = matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308);
        let location = response.headers().get(LOCATION).filter(|l| redirects && !l.is_empty());
        let location = location.map(|l| String::from_utf8_lossy(l.as_bytes()).into_owned());
        let body = match read(response.into_body()).await {
            Err(error) if location.is_none() => return Err(error),
            read => read.unwrap_or_default(),
        };
        Ok(ProbeResponse { status, location, body })
    };
    tokio::pin!(response, connection);
    tokio::select! {
        biased;
        response = &mut response => response.map_err(describe),
        ended = &mut connection => match ended {
            Ok(()) => response.await.map_err(describe),
            Err(error) => Err(describe(error)),
        },
    }
}

/// Reads the body up to the kubelet's limit. A body that breaks off before that fails the probe.
async fn read(mut body: Incoming) -> Result<String, hyper::Error> {
    let mut read = Vec::new();
    while read.len() < BODY_LIMIT
        && let Some(frame) = body.frame().await
    {
        read.extend_from_slice(frame?.data_ref().map_or(&[], Bytes::as_ref));
    }
    read.truncate(BODY_LIMIT);
    Ok(String::from_utf8_lossy(&read).into_owned())
}

fn request(url: &Url, headers: &[(String, String)]) -> Result<Request<Empty<Bytes>>, String> {
    let mut request = Request::get(url.target()).body(Empty::new()).map_err(|e| e.to_string())?;
    let map = request.headers_mut();
    for (name, value) in headers {
        let name =
            HeaderName::from_bytes(name.as_bytes()).map_err(|_| format!("invalid header field name {name:?}"))?;
        let value = HeaderValue::from_bytes(value.trim().as_bytes())
            .map_err(|_| format!("invalid header field value for {name:?}"))?;
        // The request has no body, so ignore user-supplied framing headers. Only one `Host` header is allowed.
        let ours = [CONTENT_LENGTH, TRANSFER_ENCODING, TRAILER].contains(&name);
        let again = name == HOST && map.contains_key(HOST);
        if !ours && !again {
            map.append(name, value);
        }
    }
    let host = HeaderValue::from_str(&join_host_port(&url.host, url.port)).map_err(|e| e.to_string())?;
    map.entry(HOST).or_insert(host);
    map.entry(USER_AGENT).or_insert(HeaderValue::from_static(AGENT));
    map.entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
    for name in [ACCEPT, USER_AGENT] {
        // An empty value removes the header.
        if map.get(&name).is_some_and(HeaderValue::is_empty) {
            map.remove(name);
        }
    }
    map.insert(CONNECTION, HeaderValue::from_static("close"));
    Ok(request)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Serves each response on one connection, and returns the requests received.
    async fn serve(responses: Vec<String>) -> (u16, tokio::task::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let task = tokio::spawn(async move {
            let mut requested = Vec::new();
            for response in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut text = Vec::new();
                while !text.ends_with(b"\r\n\r\n") {
                    text.push(stream.read_u8().await.unwrap());
                }
                requested.push(String::from_utf8(text).unwrap());
                stream.write_all(response.as_bytes()).await.unwrap();
            }
            requested
        });
        (port, task)
    }

    fn url(port: u16, path: &str) -> Url {
        Url { https: false, host: "127.0.0.1".into(), port, path: path.into() }
    }

    fn status(code: u16, more: &str) -> String {
        format!("HTTP/1.1 {code} X\r\n{more}Content-Length: 0\r\n\r\n")
    }

    #[tokio::test]
    async fn status_code_determines_result() {
        for (code, expected) in [
            (200, Ok(String::new())),
            (399, Ok("Probe terminated redirects, Response body: ".into())),
            (400, Err("HTTP probe failed with statuscode: 400".into())),
            (503, Err("HTTP probe failed with statuscode: 503".to_string())),
        ] {
            let (port, _) = serve(vec![status(code, "")]).await;
            assert_eq!(get(url(port, "/"), &[], TIMEOUT).await, expected, "{code}");
        }
    }

    #[tokio::test]
    async fn headers_are_the_kubelets_and_the_users() {
        let (port, requested) = serve(vec![status(200, "")]).await;
        let headers = [("X-Goose".to_string(), "honk".to_string()), ("Host".into(), "shop.example".into())];
        get(url(port, "ready?now=1"), &headers, TIMEOUT).await.unwrap();
        let requested = requested.await.unwrap().remove(0).to_lowercase();
        assert!(requested.starts_with("get /ready?now=1 http/1.1\r\n"), "{requested}");
        for line in
            ["x-goose: honk\r\n", "host: shop.example\r\n", "user-agent: kube-probe/1.37\r\n", "accept: */*\r\n"]
        {
            assert!(requested.contains(line), "{line} in {requested}");
        }
        let bad = [("X Y".to_string(), "z".to_string())];
        let outcome = get(url(port, "/"), &bad, TIMEOUT).await;
        assert!(outcome.is_err_and(|e| e.contains("invalid header field name")));
    }

    #[tokio::test]
    async fn endless_input_yields_early_and_ends() {
        let (mut reader, mut read) = (throttle(tokio::io::repeat(0)), Vec::new());
        assert!(futures_util::FutureExt::now_or_never(reader.read_to_end(&mut read)).is_none());
        assert!(read.len() <= 4 * READ_BYTES, "{} bytes in one poll", read.len());
        reader.read_to_end(&mut read).await.unwrap();
        assert_eq!(u64::try_from(read.len()), Ok(MAX_RESPONSE_BYTES));
    }

    #[tokio::test]
    async fn long_header_is_accepted_unless_it_is_a_redirect_target() {
        let header = format!("Location: /{}\r\n", "x".repeat(MAX_LOCATION_BYTES));
        let (port, _) = serve(vec![status(200, &header), status(302, &header)]).await;
        assert_eq!(get(url(port, "/"), &[], TIMEOUT).await, Ok(String::new()));
        assert!(get(url(port, "/"), &[], TIMEOUT).await.is_err_and(|e| e.contains("is longer than")));
    }

    #[test]
    fn path_is_url_encoded() {
        for (written, sent) in [
            ("/a b/ü", "/a%20b/%C3%BC"),
            ("good", "/good"),
            ("", "/"),
            ("/ok?a=1&d=%20#frag", "/ok?a=1&d=%20"),
            ("/ok?q=a b\"ü", "/ok?q=a%20b%22%C3%BC"),
            ("/%2F{x}<y>", "/%2F%7Bx%7D%3Cy%3E"),
            ("//a//b", "//a//b"),
            ("/a\r\nX: y", "/aX:%20y"),
        ] {
            assert_eq!(
                request(&url(80, written), &[]).map(|r| r.uri().to_string()),
                Ok(sent.to_owned()),
                "{written:?}"
            );
        }
    }

    #[test]
    fn headers_come_out_as_the_kubelet_sends_them() {
        let sent = |headers: &[(&str, &str)]| {
            let headers: Vec<_> = headers.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
            request(&url(80, "/"), &headers).map(|r| r.headers().clone())
        };
        let of = |map: &hyper::HeaderMap, name: &str| {
            map.get_all(name).iter().map(|v| String::from_utf8_lossy(v.as_bytes()).into_owned()).collect::<Vec<_>>()
        };
        let map = sent(&[("X-A", "1"), ("x-a", " ü "), ("Host", "a"), ("host", "b"), ("Content-Length", "7")]).unwrap();
        assert_eq!((of(&map, "x-a"), of(&map, "host")), (vec!["1".to_owned(), "ü".into()], vec!["a".to_owned()]));
        assert_eq!((of(&map, "content-length"), of(&map, "accept")), (vec![], vec!["*/*".to_owned()]));
        let map = sent(&[("Accept", ""), ("User-Agent", "")]).unwrap();
        assert!(!map.contains_key("accept") && !map.contains_key("user-agent"));
        assert_eq!(sent(&[("X", "a\nb")]), Err("invalid header field value for \"x\"".into()));
    }

    #[tokio::test]
    async fn hook_succeeds_on_any_response() {
        let (port, _) = serve(vec![status(500, "")]).await;
        assert_eq!(call_hook(url(port, "/"), &[], TIMEOUT).await, Ok(String::new()));
        let (port, _) = serve(vec![String::new()]).await;
        assert!(call_hook(url(port, "/"), &[], TIMEOUT).await.is_err());
    }

    #[tokio::test]
    async fn truncated_body_fails() {
        let truncated = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nok".to_owned();
        let (port, _) = serve(vec![truncated]).await;
        assert!(get(url(port, "/"), &[], TIMEOUT).await.is_err());
        let long = format!("HTTP/1.1 200 OK\r\nContent-Length: 99999\r\n\r\n{}", "x".repeat(20_000));
        let (port, _) = serve(vec![long]).await;
        assert_eq!(get(url(port, "/"), &[], TIMEOUT).await, Ok(String::new()), "its beginning is enough");
    }

    #[tokio::test]
    async fn host_header_is_kept_on_relative_redirects() {
        let to = |location: &str| status(302, &format!("Location: {location}\r\n"));
        let (port, requested) = serve(vec![to("/there"), to("/ü"), status(200, "")]).await;
        let headers = [("Host".to_owned(), "shop.example".to_owned())];
        get(url(port, "/"), &headers, TIMEOUT).await.unwrap();
        let requested = requested.await.unwrap();
        assert!(requested.iter().all(|a| a.contains("Host: shop.example\r\n")), "{requested:?}");
        assert!(requested[2].starts_with("GET /%C3%BC "), "{requested:?}");

        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let second = listener.local_addr().unwrap().port();
        drop(listener);
        let (port, _) = serve(vec![to(&format!("http://127.0.0.1:{second}/"))]).await;
        let refused = get(url(port, "/"), &headers, TIMEOUT).await.unwrap_err();
        assert!(
            refused.starts_with(&format!("Get \"http://127.0.0.1:{second}/\"")),
            "another port is the same host: {refused}"
        );
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host_only() {
        let (port, requested) = serve(vec![status(302, "Location: /there\r\n"), status(404, "")]).await;
        let outcome = get(url(port, "/"), &[], TIMEOUT).await;
        assert_eq!(outcome, Err("HTTP probe failed with statuscode: 404".into()));
        assert!(requested.await.unwrap()[1].starts_with("GET /there "));

        let (port, _) = serve(vec![status(301, "Location: http://elsewhere.invalid/\r\n")]).await;
        assert!(get(url(port, "/"), &[], TIMEOUT).await.is_ok());

        let (port, _) = serve(vec![status(302, "Location: /\r\n"); 10]).await;
        assert!(get(url(port, "/"), &[], TIMEOUT).await.is_err_and(|e| e.ends_with("stopped after 10 redirects")));
    }

    #[test]
    fn locations_are_read_as_browsers_do() {
        let from = url(80, "/a/b");
        let resolve = |to: &str| from.follow(to).map(|next| next.map(|url| url.to_string()));
        let here = |path: &str| Ok(Some(format!("http://127.0.0.1:80{path}")));
        for (to, path) in [
            ("c", "/a/c"),
            ("/c?d", "/c?d"),
            ("../c", "/c"),
            ("?d=1", "/a/b?d=1"),
            ("/ü b", "/%C3%BC%20b"),
            ("#c", "/a/b"),
        ] {
            assert_eq!(resolve(to), here(path), "{to}");
        }
        assert_eq!(resolve("https://127.0.0.1/x"), Ok(Some("https://127.0.0.1:443/x".into())));
        assert_eq!((resolve("http://10.0.0.1/x"), resolve("//10.0.0.1/x")), (Ok(None), Ok(None)));
        assert_eq!(resolve("ftp://127.0.0.1/x"), Err("unsupported protocol scheme \"ftp\"".into()));
        assert!(resolve("http://[/").is_err_and(|e| e.starts_with("failed to parse Location header \"http://[/\"")));
    }

    #[tokio::test]
    async fn errors_use_go_wording() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let outcome = get(url(port, "/slow"), &[], Duration::from_millis(100)).await.unwrap_err();
        let expected = format!(
            "Get \"http://127.0.0.1:{port}/slow\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
        );
        assert_eq!(outcome, expected);
        drop(listener);
        let outcome = get(url(port, "/"), &[], TIMEOUT).await.unwrap_err();
        let refused = format!("dial tcp 127.0.0.1:{port}: connect: connection refused");
        assert_eq!(outcome, format!("Get \"http://127.0.0.1:{port}/\": {refused}"));
        let (port, _) = serve(vec![String::new()]).await;
        assert_eq!(get(url(port, "/"), &[], TIMEOUT).await, Err(format!("Get \"http://127.0.0.1:{port}/\": EOF")));
    }

    #[tokio::test]
    async fn self_signed_certificate_is_accepted() {
        let key = rcgen::generate_simple_self_signed(vec!["goose".into()]).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![key.cert.der().clone()],
                rustls_pki_types::PrivateKeyDer::try_from(key.signing_key.serialize_der()).unwrap(),
            )
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(stream).await.unwrap();
            stream.write_all(status(204, "").as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
            let _ = stream.read_u8().await;
        });
        let url = Url { https: true, ..url(port, "/") };
        assert_eq!(get(url, &[], TIMEOUT).await, Ok(String::new()));
    }
}
