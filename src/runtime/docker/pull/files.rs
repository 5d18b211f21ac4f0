//! Reads the node's registry settings, and derives from them where an image is pulled from and with which credentials.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde_json::Value;

use skein_base::image::{HUB, Reference, split_registry};
use skein_kubelet::action::RegistryAuth;
use skein_kubelet::pull_secrets;

use crate::docker::error::reason;

use super::mirrors::{self, Endpoint, Mirror, Registries};

/// Maximum size of a settings file.
const MAX_FILE_BYTES: u64 = 256 << 10;
/// Maximum number of faults that are reported for one file.
const MAX_PROBLEMS: usize = 5;

/// The files with a node's registry settings. Either may be missing.
#[derive(Clone, Debug)]
pub struct RegistryFiles {
    /// Mirrors and logins, in the format of the `registries.yaml` of k3s.
    pub registries: PathBuf,
    /// Logins, in the format of Docker's `config.json`.
    pub docker_config: PathBuf,
}

/// The contents of the [`RegistryFiles`].
#[derive(Debug, Default)]
pub struct Settings {
    registries: Registries,
    /// The logins of the Docker config, with their scopes.
    logins: Vec<(String, RegistryAuth)>,
    /// The registries that have a directory in [`Self::CERTIFICATES`].
    certified: Vec<String>,
    /// The faults, each with its file.
    pub problems: Vec<String>,
}

/// A place to pull an image from.
#[derive(Debug)]
pub struct Source {
    /// The host, with its port.
    pub registry: String,
    /// The image's name there.
    pub reference: String,
    /// The credentials to try in order; `None` for an anonymous pull.
    pub logins: Vec<Option<RegistryAuth>>,
    /// False for the image's own registry.
    pub is_mirror: bool,
    /// Whether `registries.yaml` or [`Settings::CERTIFICATES`] names the host, which is then not only a pod's choice.
    pub is_configured: bool,
}

impl Settings {
    /// Docker's directory with the CAs of each registry.
    pub const CERTIFICATES: &str = "/etc/docker/certs.d";

    /// Reads the files.
    pub fn load(files: &RegistryFiles) -> Self {
        let unreadable = |why| Registries { problems: vec![why], ..Registries::default() };
        let registries = read(&files.registries).map_or_else(unreadable, |text| mirrors::parse(&text));
        let (logins, faults) = match read(&files.docker_config) {
            Ok(text) => docker_logins(&text),
            Err(why) => (Vec::new(), vec![why]),
        };
        let mut problems = Vec::new();
        for (path, faults) in [(&files.registries, &registries.problems), (&files.docker_config, &faults)] {
            problems.extend(faults.iter().take(MAX_PROBLEMS).map(|fault| format!("{}: {fault}", path.display())));
        }
        let directories = fs::read_dir(Self::CERTIFICATES).into_iter().flatten().flatten();
        let certified = directories.filter_map(|it| it.file_name().into_string().ok()).collect();
        Self { registries, logins, certified, problems }
    }

    /// Lists the places to pull `reference` from, in order. `of_pod` go to the image's own registry only.
    pub fn sources(&self, reference: &str, of_pod: &[RegistryAuth]) -> Vec<Source> {
        let (registry, rest) = split_registry(reference);
        let registry = registry.to_lowercase();
        let origin = || Source {
            logins: self.logins(of_pod, self.registries.logins.get(&registry), reference),
            registry: registry.clone(),
            reference: reference.into(),
            is_mirror: false,
            is_configured: self.registries.mirrors.contains_key(&registry)
                || self.registries.logins.contains_key(&registry)
                || self.certified.contains(&registry),
        };
        let mut sources = Vec::new();
        if let Some(mirror) = self.registries.mirrors.get(&registry).or(self.registries.mirrors.get("*")) {
            let path = mirrored_path(mirror, &registry, rest);
            sources.extend(mirror.endpoints.iter().map(|endpoint| {
                let is_origin = endpoint.registry == registry && endpoint.prefix.is_empty();
                if is_origin { origin() } else { self.at_mirror(endpoint, &path) }
            }));
        }
        if sources.iter().all(|source| source.is_mirror) {
            sources.push(origin());
        }
        sources
    }

    fn at_mirror(&self, Endpoint { host, registry, prefix }: &Endpoint, path: &str) -> Source {
        let reference = format!("{registry}/{prefix}{path}");
        // A pod chooses its registry, so `*` covers only the endpoints that the administrator has listed.
        let configured = [host.as_str(), registry, "*"].into_iter().find_map(|key| self.registries.logins.get(key));
        Source {
            registry: registry.clone(),
            logins: self.logins(&[], configured, &reference),
            reference,
            is_mirror: true,
            is_configured: true,
        }
    }

    fn logins(&self, of_pod: &[RegistryAuth], own: Option<&RegistryAuth>, image: &str) -> Vec<Option<RegistryAuth>> {
        let of_docker = pull_secrets::select(self.logins.clone(), image);
        let mut logins: Vec<_> = of_pod.iter().chain(own).chain(&of_docker).cloned().map(Some).collect();
        // An expired login of the node must not keep public images from its pods.
        logins.extend(of_pod.is_empty().then_some(None));
        logins.dedup();
        logins
    }
}

/// Returns the repository path of an image on a mirror, with its tag or digest.
fn mirrored_path(mirror: &Mirror, registry: &str, rest: &str) -> String {
    let (path, version) = rest.split_at(Reference::parse(rest).repository.len());
    let path = if registry == HUB && !path.contains('/') { format!("library/{path}") } else { path.into() };
    let rule = mirror.rewrites.iter().find(|(expression, _)| expression.is_match(&path));
    let rewritten = rule.map(|(expression, replacement)| expression.replace_all(&path, replacement.as_str()));
    format!("{}{version}", rewritten.as_deref().unwrap_or(&path))
}

/// Parses a Docker config into its logins and faults.
fn docker_logins(text: &str) -> (Vec<(String, RegistryAuth)>, Vec<String>) {
    let (mut logins, mut problems) = (Vec::new(), Vec::new());
    let config = match serde_json::from_str::<Value>(text) {
        Ok(config) => config,
        Err(_) if text.trim().is_empty() => return (logins, problems),
        Err(error) => return (logins, vec![format!("invalid JSON: {error}")]),
    };
    let Some(auths) = config["auths"].as_object() else {
        return (logins, vec!["expected an object with the key \"auths\"".into()]);
    };
    for (scope, entry) in auths {
        let why = if config["credsStore"].is_string() || config["credHelpers"][scope].is_string() {
            "the password is in a credential helper, which Skein does not run"
        } else {
            "expected \"auth\" with USER:PASSWORD in base64, or \"username\" and \"password\""
        };
        match pull_secrets::parse_auth(entry) {
            Some(login) => logins.push((scope.clone(), login)),
            None => problems.push(format!("auths[{scope:?}]: {why}")),
        }
    }
    (logins, problems)
}

/// Reads a file in UTF-8, or in UTF-16 with a byte order mark. A missing file is empty.
fn read(path: &Path) -> Result<String, String> {
    let bytes = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(String::new()),
        Ok(file) if !file.is_file() => return Err("not a regular file".into()),
        Ok(file) if file.len() > MAX_FILE_BYTES => return Err(format!("larger than {MAX_FILE_BYTES} bytes")),
        _ => fs::read(path).map_err(|error| reason(&error))?,
    };
    let unit = match bytes[..] {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return Ok(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').into()),
    };
    Ok(String::from_utf16_lossy(&bytes[2..].as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGISTRIES: &str = r#"
mirrors:
  docker.io:
    endpoint: ["https://m.example/v2/hub/", "http://nas"]
    rewrite: {"^team/(.*)": "ours/$1"}
  own.example:5000:
    endpoint: ["http://own.example:5000"]
  direct.example:
  "*":
    endpoint: [all.example:5000]
configs:
  m.example: {auth: {username: mirror, password: p}}
  registry-1.docker.io: {auth: {auth: aHViOnA=}}
  "*": {auth: {username: star, password: p}}
"#;
    const CONFIG: &str = r#"{"auths": {"https://index.docker.io/v1/": {"username": "node", "password": "p"}}}"#;

    fn load(registries: &[u8], config: &[u8]) -> Settings {
        let dir = tempfile::tempdir().unwrap();
        let files = RegistryFiles { registries: dir.path().join("r.yaml"), docker_config: dir.path().join("c.json") };
        fs::write(&files.registries, registries).and_then(|()| fs::write(&files.docker_config, config)).unwrap();
        Settings::load(&files)
    }

    fn sources(settings: &Settings, image: &str, of_pod: &[RegistryAuth]) -> Vec<String> {
        let line = |source: Source| {
            let users = source.logins.iter().map(|login| login.as_ref().map_or("-", |login| &login.user));
            format!("{} {}", source.reference, users.collect::<Vec<_>>().join(" "))
        };
        settings.sources(image, of_pod).into_iter().map(line).collect()
    }

    #[test]
    fn each_registry_gets_only_its_own_credentials() {
        let settings = load(REGISTRIES.as_bytes(), CONFIG.as_bytes());
        assert_eq!(settings.problems, [""; 0]);
        let pod = [RegistryAuth { user: "pod".into(), password: "p".into() }];
        assert_eq!(
            sources(&settings, "team/app:1", &pod),
            ["m.example/hub/ours/app:1 mirror -", "nas:80/ours/app:1 star -", "team/app:1 pod hub node"]
        );
        assert_eq!(sources(&settings, "docker.io/web@sha256:a", &[])[1], "nas:80/library/web@sha256:a star -");
        assert_eq!(sources(&settings, "x.example/a:1", &[]), ["all.example:5000/a:1 star -", "x.example/a:1 -"]);
        assert_eq!(sources(&settings, "own.example:5000/a:1", &pod), ["own.example:5000/a:1 pod"]);
        assert_eq!(sources(&settings, "direct.example/a:1", &[]), ["direct.example/a:1 -"]);
    }

    #[test]
    fn files_saved_on_windows_give_the_same_sources() {
        let expected = sources(&load(REGISTRIES.as_bytes(), CONFIG.as_bytes()), "web:1", &[]);
        let texts = [REGISTRIES, CONFIG].map(|text| format!("\u{feff}{}", text.replace('\n', "\r\n")));
        let utf16 = texts.each_ref().map(|text| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
        assert_eq!(sources(&load(texts[0].as_bytes(), texts[1].as_bytes()), "web:1", &[]), expected);
        assert_eq!(sources(&load(&utf16[0], &utf16[1]), "web:1", &[]), expected);
    }

    #[test]
    fn a_bad_file_is_named_and_the_origin_remains() {
        for (config, expected) in [
            ("{", "c.json: invalid JSON"),
            ("[]", "c.json: expected an object"),
            (r#"{"auths": {"r": {"auth": "hunter2"}}}"#, "c.json: auths[\"r\"]: expected \"auth\""),
            (r#"{"auths": {"r": {}}, "credsStore": "pass"}"#, "credential helper"),
        ] {
            let settings = load(b"mirrors: [", config.as_bytes());
            let said = settings.problems.join("\n");
            assert!(said.contains("r.yaml: invalid YAML") && said.contains(expected) && !said.contains("hunter2"));
            assert_eq!(sources(&settings, "web:1", &[]), ["web:1 -"]);
        }
    }
}
