//! gRPC probes: one call to the standard health service, as in the kubelet's prober (pkg/probe/grpc).

use std::time::Duration;

use bytes::{Buf, Bytes};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{CONTENT_TYPE, TE, USER_AGENT};
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field, string};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};

use super::probe_dial::{dial, join_host_port};
use super::probe_http::AGENT;

const METHOD: &str = "/grpc.health.v1.Health/Check";
/// Delay between connection attempts, as in Go's client.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Maximum response size. A real response is a few bytes.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;
const UNIMPLEMENTED: u16 = 12;
const DEADLINE_EXCEEDED: u16 = 4;
/// gRPC's codes by their numbers, as Go names them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Checks the health of `service` at `host` and `port`, and succeeds if it is `SERVING`. Retries connecting until
/// `limit` expires.
pub async fn check(host: &str, port: u16, service: &str, limit: Duration) -> Result<String, String> {
    let address = join_host_port(host, port);
    let end = Instant::now() + limit;
    let unconnected =
        || format!("timeout: failed to connect service {address:?} within {limit:?}: context deadline exceeded");
    let connected = async {
        loop {
            match dial(host, port).await {
                Ok(stream) => return stream,
                Err(_) => sleep(RECONNECT_DELAY).await,
            }
        }
    };
    let stream = timeout_at(end, connected).await.map_err(|_| unconnected())?;
    match timeout_at(end, call(stream, &address, service)).await {
        Err(_) => Err(format!("timeout: health rpc did not complete within {limit:?}")),
        Ok(Err(Failure::Connection(why))) => Err(format!("error: failed to connect service at {address:?}: {why}")),
        Ok(Err(Failure::Call(UNIMPLEMENTED, why))) => Err(format!(
            "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {why}"
        )),
        Ok(Err(Failure::Call(DEADLINE_EXCEEDED, _))) => {
            Err(format!("timeout: health rpc did not complete within {limit:?}"))
        }
        Ok(Err(Failure::Call(code, why))) => {
            let code = CODES.get(usize::from(code)).map_or_else(|| format!("Code({code})"), |c| (*c).to_owned());
            Err(format!("error: health rpc probe failed: rpc error: code = {code} desc = {why}"))
        }
        Ok(Ok(1)) => Ok("service healthy".into()),
        Ok(Ok(status)) => Err(format!("service unhealthy (responded with {:?})", serving_status(status))),
    }
}

/// The reason that a health check returned no status.
enum Failure {
    /// The peer is not a gRPC server, or the connection broke.
    Connection(String),
    /// The call ended with this code and message.
    Call(u16, String),
}

impl From<hyper::Error> for Failure {
    fn from(error: hyper::Error) -> Self {
        Self::Connection(error.to_string())
    }
}

/// Makes the call and returns the numeric serving status.
async fn call(stream: TcpStream, address: &str, service: &str) -> Result<u64, Failure> {
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    let request = Request::post(format!("http://{address}{METHOD}"))
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .header(USER_AGENT, AGENT)
        .body(Full::new(framed(service)))
        .map_err(|e| Failure::Connection(e.to_string()))?;
    // The request and the connection are both dropped on return.
    let response = async { read(sender.send_request(request).await?).await };
    tokio::pin!(response, connection);
    tokio::select! {
        biased;
        response = &mut response => response,
        ended = &mut connection => {
            ended?;
            response.await
        }
    }
}

async fn read(response: Response<hyper::body::Incoming>) -> Result<u64, Failure> {
    let (head, body) = response.into_parts();
    if head.status != StatusCode::OK {
        let why = format!("unexpected HTTP status code received from server: {}", head.status);
        return Err(Failure::Call(code_of(head.status), why));
    }
    // A call that fails immediately sends a trailers-only response.
    outcome(&head.headers)?;
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(|e| Failure::Call(13, e.to_string()))?;
    match body.trailers() {
        Some(trailers) => outcome(trailers)?,
        None => return Err(Failure::Call(13, "server closed the stream without sending trailers".into())),
    }
    status_in(body.to_bytes()).ok_or_else(|| Failure::Call(13, "grpc: failed to unmarshal the received message".into()))
}

/// Returns the error in `grpc-status`, if these headers have one.
fn outcome(headers: &HeaderMap) -> Result<(), Failure> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let Some(code) = text("grpc-status") else { return Ok(()) };
    match code.parse() {
        Ok(0) => Ok(()),
        code => {
            let message = text("grpc-message").unwrap_or_default().as_bytes();
            let message = percent_encoding::percent_decode(message).decode_utf8_lossy().into_owned();
            Err(Failure::Call(code.unwrap_or(2), message))
        }
    }
}

/// Maps an HTTP status other than 200 to a gRPC code.
fn code_of(status: StatusCode) -> u16 {
    match status.as_u16() {
        400 => 13,
        401 => 16,
        403 => 7,
        404 => UNIMPLEMENTED,
        429 | 502..=504 => 14,
        _ => 2,
    }
}

/// Encodes a `HealthCheckRequest` as an uncompressed gRPC frame with its four-byte length.
fn framed(service: &str) -> Bytes {
    let mut message = Vec::new();
    if !service.is_empty() {
        string::encode(1, &service.to_owned(), &mut message);
    }
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &length.to_be_bytes(), &message].concat().into()
}

/// Reads the status out of a framed `HealthCheckResponse`.
fn status_in(mut frame: Bytes) -> Option<u64> {
    if frame.len() < 5 || frame.get_u8() != 0 {
        return None;
    }
    let length = usize::try_from(frame.get_u32()).ok()?;
    let mut message = frame.get(..length)?;
    let mut status = 0;
    while message.has_remaining() {
        match decode_key(&mut message).ok()? {
            (1, WireType::Varint) => status = decode_varint(&mut message).ok()?,
            (tag, wire) => skip_field(wire, tag, &mut message, DecodeContext::default()).ok()?,
        }
    }
    Some(status)
}

fn serving_status(status: u64) -> String {
    let names = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];
    let name = usize::try_from(status).ok().and_then(|status| names.get(status));
    name.map_or_else(|| status.to_string(), |name| (*name).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    use hyper::body::{Frame, Incoming};
    use hyper::service::service_fn;
    use tokio::net::TcpListener;

    const TIMEOUT: Duration = Duration::from_secs(5);

    type Body =
        http_body_util::StreamBody<futures_util::stream::Iter<std::vec::IntoIter<Result<Frame<Bytes>, Infallible>>>>;

    fn body(frames: Vec<Frame<Bytes>>) -> Body {
        http_body_util::StreamBody::new(futures_util::stream::iter(frames.into_iter().map(Ok).collect::<Vec<_>>()))
    }

    fn status_trailers(code: &str, message: &str) -> HeaderMap {
        let pair =
            |name: &'static str, value: &str| (hyper::header::HeaderName::from_static(name), value.parse().unwrap());
        [pair("grpc-status", code), pair("grpc-message", message)].into_iter().collect()
    }

    /// A mock health service that knows the services `db` and `""`.
    async fn health(request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        let (head, incoming) = request.into_parts();
        assert_eq!((head.uri.path(), head.method.as_str()), (METHOD, "POST"));
        assert!(head.headers["content-type"] == "application/grpc" && head.headers["te"] == "trailers");
        let incoming = incoming.collect().await.unwrap().to_bytes();
        let status = match &incoming[5..] {
            b"" => 1,
            b"\x0a\x02db" => 2,
            b"\x0a\x04slow" => {
                sleep(TIMEOUT).await;
                1
            }
            b"\x0a\x03old" => {
                let mut response = Response::new(body(vec![]));
                response.headers_mut().extend(status_trailers("12", "unknown service grpc.health.v1.Health"));
                return Ok(response);
            }
            b"\x0a\x03web" => {
                let mut response = Response::new(body(vec![]));
                *response.status_mut() = StatusCode::NOT_FOUND;
                return Ok(response);
            }
            _ => {
                return Ok(Response::new(body(vec![Frame::trailers(status_trailers("5", "unknown service %C3%BC"))])));
            }
        };
        let message = Bytes::from(vec![0, 0, 0, 0, 2, 8, status]);
        Ok(Response::new(body(vec![Frame::data(message), Frame::trailers(status_trailers("0", ""))])))
    }

    async fn serve() -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service_fn(health)));
            }
        });
        port
    }

    #[tokio::test]
    async fn serving_status_and_errors_are_reported() {
        let port = serve().await;
        let check_service = async |service| check("127.0.0.1", port, service, TIMEOUT).await;
        assert_eq!(check_service("").await, Ok("service healthy".into()));
        assert_eq!(check_service("db").await, Err("service unhealthy (responded with \"NOT_SERVING\")".into()));
        let unknown = "error: health rpc probe failed: rpc error: code = NotFound desc = unknown service ü";
        assert_eq!(check_service("nobody").await, Err(unknown.into()));
        let lacks = "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): ";
        assert_eq!(check_service("old").await, Err(format!("{lacks}unknown service grpc.health.v1.Health")));
        let web = "unexpected HTTP status code received from server: 404 Not Found";
        assert_eq!(check_service("web").await, Err(format!("{lacks}{web}")));
        let short = Duration::from_millis(300);
        let late = check("127.0.0.1", port, "slow", short).await;
        assert_eq!(late, Err("timeout: health rpc did not complete within 300ms".into()));
    }

    #[tokio::test]
    async fn connect_is_retried_until_timeout() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        drop(listener);
        let result = check("127.0.0.1", port, "", Duration::from_millis(100)).await;
        let late = "within 100ms: context deadline exceeded";
        assert_eq!(result, Err(format!("timeout: failed to connect service \"127.0.0.1:{port}\" {late}")));
    }

    #[tokio::test]
    async fn non_grpc_server_fails() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut some = [0; 16];
            stream.read_exact(&mut some).await.unwrap();
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        });
        let result = check("127.0.0.1", port, "", TIMEOUT).await.unwrap_err();
        assert!(result.starts_with(&format!("error: failed to connect service at \"127.0.0.1:{port}\": ")), "{result}");
    }
}
