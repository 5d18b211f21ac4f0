//! A small registry on the loopback address, which every daemon trusts. It serves one image under any path.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use sha2::{Digest, Sha256};

use skein_kubelet::action::{architecture, labels};

use crate::driver::busybox;

const MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
const INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const JSON: &str = "application/json";
/// Time for which a stuck answer is held back.
const STALL: Duration = Duration::from_secs(60);

/// The way in which the registry answers.
#[derive(Clone, Copy, PartialEq)]
pub enum Mode {
    Sound,
    /// Closes every connection.
    Gone,
    NoManifests,
    NoLayers,
    RateLimited,
    /// Demands this `USER:PASSWORD`.
    Private(&'static str),
}

/// A registry whose image has the tags `1` and `one`.
pub struct Registry {
    name: &'static str,
    pub host: String,
    served: Arc<Served>,
}

struct Served {
    mode: Mutex<Mode>,
    /// The path and the login of each request.
    requests: Mutex<Vec<String>>,
    /// Media types and contents. The tags lead to the last.
    blobs: Vec<(&'static str, Vec<u8>)>,
}

impl Registry {
    pub fn start(name: &'static str) -> Self {
        Self::for_architecture(name, architecture(std::env::consts::ARCH), None)
    }

    /// Serves an image that names the architecture `built_for`, in an index if it is `listed_for` one.
    pub fn for_architecture(name: &'static str, built_for: &str, listed_for: Option<&str>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let blobs = blobs(name, built_for, listed_for);
        let served = Arc::new(Served { mode: Mutex::new(Mode::Sound), requests: Mutex::default(), blobs });
        let registry =
            Self { name, host: listener.local_addr().expect("an address").to_string(), served: served.clone() };
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let (stream, served) = (stream.expect("a connection"), served.clone());
                std::thread::spawn(move || served.serve(stream));
            }
        });
        registry
    }

    pub fn set(&self, mode: Mode) {
        *self.served.mode.lock().expect("no panic") = mode;
    }

    pub fn image(&self) -> String {
        format!("{}/skein/{}:1", self.host, self.name)
    }

    pub fn digest(&self) -> String {
        digest(&self.served.blobs.last().expect("a manifest").1)
    }

    /// Returns the requests since the last call, one a line, each as its path and its `USER:PASSWORD`.
    pub fn requests(&self) -> String {
        std::mem::take(&mut *self.served.requests.lock().expect("no panic")).join("\n")
    }
}

/// Builds the blobs. `name` makes the image and its layer unique, since the daemon does not fetch layers it already has.
fn blobs(name: &str, built_for: &str, listed_for: Option<&str>) -> Vec<(&'static str, Vec<u8>)> {
    let mut layer = busybox();
    layer.truncate(layer.len() - 1_024);
    let mut more = tar::Builder::new(layer);
    let mut header = tar::Header::new_gnu();
    header.set_size(name.len() as u64);
    header.set_mode(0o644);
    more.append_data(&mut header, "etc/name", name.as_bytes()).expect("writing to memory succeeds");
    let layer =
        ("application/vnd.docker.image.rootfs.diff.tar", more.into_inner().expect("writing to memory succeeds"));
    let config = json!({
        "architecture": built_for,
        "os": "linux",
        "config": {
            "Entrypoint": ["/bin/sh", "-c"],
            "Cmd": ["exit $CODE"],
            "Env": ["PATH=/bin", "CODE=7"],
            "Labels": {labels::DEVICES: "a.example/d=/dev/null", labels::ADDRESS: "10.240.7.250"},
            "Healthcheck": {"Test": ["CMD", "/bin/false"], "Interval": 1_000_000_000},
        },
        "rootfs": {"type": "layers", "diff_ids": [digest(&layer.1)]},
    });
    let config = ("application/vnd.docker.container.image.v1+json", config.to_string().into_bytes());
    let part =
        |(media, bytes): &(&str, Vec<u8>)| json!({"mediaType": media, "size": bytes.len(), "digest": digest(bytes)});
    let manifest =
        json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": part(&config), "layers": [part(&layer)]});
    let manifest = (MANIFEST, manifest.to_string().into_bytes());
    let index = listed_for.map(|architecture| {
        let mut entry = part(&manifest);
        entry["platform"] = json!({"os": "linux", "architecture": architecture});
        (INDEX, json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [entry]}).to_string().into_bytes())
    });
    [layer, config, manifest].into_iter().chain(index).collect()
}

impl Served {
    fn serve(&self, mut stream: TcpStream) {
        while let Some(head) = read_head(&mut stream) {
            let (mode, path) = (*self.mode.lock().expect("no panic"), head.split(' ').nth(1).unwrap_or_default());
            let login = head.lines().find_map(|line| STANDARD.decode(line.strip_prefix("Authorization: Basic ")?).ok());
            let login = String::from_utf8_lossy(&login.unwrap_or_default()).into_owned();
            self.requests.lock().expect("no panic").push(format!("{path} {login}"));
            if mode == Mode::Gone {
                return;
            }
            let (status, media, body) = self.answer(mode, path, &login);
            let head_of_answer = format!(
                "HTTP/1.1 {status}\r\nContent-Type: {media}\r\nContent-Length: {}\r\nDocker-Content-Digest: {}\r\n\
                 Docker-Distribution-Api-Version: registry/2.0\r\nWWW-Authenticate: Basic realm=\"tests\"\r\n\r\n",
                body.len(),
                digest(body)
            );
            let body = if head.starts_with("HEAD") { &[][..] } else { body };
            if stream.write_all(&[head_of_answer.as_bytes(), body].concat()).is_err() {
                return;
            }
        }
    }

    fn answer(&self, mode: Mode, path: &str, login: &str) -> (&'static str, &'static str, &[u8]) {
        let (last, is_manifest) = (path.rsplit('/').next().unwrap_or_default(), path.contains("/manifests/"));
        if mode == Mode::NoManifests && is_manifest || mode == Mode::NoLayers && last == digest(&self.blobs[0].1) {
            std::thread::sleep(STALL);
        }
        let tagged = self.blobs.last().filter(|_| matches!(last, "1" | "one"));
        match (mode, tagged.or_else(|| self.blobs.iter().find(|(_, bytes)| digest(bytes) == last))) {
            (Mode::Private(wanted), _) if login != wanted => {
                ("401 Unauthorized", JSON, br#"{"errors":[{"code":"UNAUTHORIZED","message":"who?"}]}"#)
            }
            (Mode::RateLimited, _) if is_manifest => {
                ("429 Too Many Requests", JSON, br#"{"errors":[{"code":"TOOMANYREQUESTS","message":"later"}]}"#)
            }
            (_, Some((media, bytes))) => ("200 OK", media, bytes),
            _ if last.is_empty() => ("200 OK", JSON, b"{}"),
            _ => ("404 Not Found", JSON, br#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}"#),
        }
    }
}

fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

fn read_head(stream: &mut TcpStream) -> Option<String> {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") {
        if stream.read(&mut byte).ok()? == 0 {
            return None;
        }
        // The daemon tries TLS first. With the containerd image store it tries HTTP only after an answer in HTTP.
        if head.is_empty() && !byte[0].is_ascii_alphabetic() {
            stream.read(&mut [0; 1 << 14]).and_then(|_| stream.write_all(b"HTTP/1.0 400 Bad Request\r\n\r\n")).ok();
            return None;
        }
        head.push(byte[0]);
    }
    Some(String::from_utf8_lossy(&head).into_owned())
}
