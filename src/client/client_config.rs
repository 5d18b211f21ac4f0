//! Reads a kubeconfig as kubectl does: contexts, several files, certificates, tokens and credential plugins.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, anyhow, bail, ensure};
use base64::Engine as _;
use serde_json::{Value, json};

use skein_auth::trust::Credential;
use skein_object::go_base64::STANDARD;

/// The server and credentials of one context.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ClientConfig {
    /// The server's URL.
    pub server: String,
    /// The name that the server's certificate must have, if it is not the URL's host.
    pub server_name: Option<String>,
    /// The PEM certificates that the server's must chain to. Without them, the host's roots apply.
    pub ca: Option<Vec<u8>>,
    /// The client's PEM certificate and key.
    pub certificate: Option<(Vec<u8>, Vec<u8>)>,
    /// The headers that authenticate and impersonate.
    pub headers: Vec<(&'static str, String)>,
    /// The context's namespace.
    pub namespace: Option<String>,
    /// The servers of the same cluster, to try with the same credentials if `server` does not answer.
    pub others: Vec<Endpoint>,
}

/// The address of an API server.
#[derive(Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The server's URL.
    pub server: String,
    /// The name that the server's certificate must have, if it is not the URL's host.
    pub server_name: Option<String>,
}

/// A cluster, user or context, and the directory that its relative paths start from.
#[derive(Clone, Copy)]
struct Section<'a> {
    fields: &'a Value,
    dir: &'a Path,
}

impl ClientConfig {
    /// Reads `context`, or the current one, from kubeconfig files. The first file that defines a name wins.
    ///
    /// # Errors
    /// Fails if a file is unreadable, the context is incomplete, or it needs something that is not supported.
    pub fn load(files: &[PathBuf], context: Option<&str>) -> anyhow::Result<Self> {
        let read = |file: &PathBuf| {
            let text = std::fs::read_to_string(file).with_context(|| format!("failed to read {}", file.display()))?;
            let document = parse(&text).with_context(|| file.display().to_string())?;
            Ok((document, file.parent().unwrap_or(Path::new("")).to_owned()))
        };
        let documents = files.iter().map(read).collect::<anyhow::Result<Vec<_>>>()?;
        let mut config = Self::select(&documents, context)?;
        // Whoever names a context wants that node's view, as on one side of a partition.
        if let Some(ca) = config.ca.as_deref().filter(|ca| context.is_none() && is_cluster_ca(ca)) {
            config.others = servers_with_ca(&documents, ca);
        }
        Ok(config)
    }

    /// Reads the current context of a kubeconfig's text.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn of(text: &str) -> anyhow::Result<Self> {
        Self::select(&[(parse(text)?, PathBuf::new())], None)
    }

    fn select(documents: &[(Value, PathBuf)], context: Option<&str>) -> anyhow::Result<Self> {
        let current = || documents.iter().find_map(|(document, _)| non_empty(&document["current-context"]));
        let name = context.or_else(current).context("the kubeconfig has no current context: pass --context")?;
        let context = section(documents, "context", name)?;
        let cluster = section(documents, "cluster", context.text("cluster").unwrap_or_default())?;
        ensure!(cluster.text("proxy-url").is_none(), "context {name:?}: proxy-url is not supported");
        ensure!(
            cluster.fields["insecure-skip-tls-verify"] != true,
            "context {name:?}: insecure-skip-tls-verify is not supported; set certificate-authority instead"
        );
        let mut config = Self {
            server: cluster.text("server").with_context(|| format!("context {name:?} names no server"))?.to_owned(),
            server_name: cluster.text("tls-server-name").map(str::to_owned),
            ca: cluster.content("certificate-authority")?,
            namespace: context.text("namespace").map(str::to_owned),
            ..Self::default()
        };
        if let Some(user) = context.text("user") {
            config.authenticate(section(documents, "user", user)?).with_context(|| format!("user {user:?}"))?;
        }
        Ok(config)
    }

    fn authenticate(&mut self, user: Section<'_>) -> anyhow::Result<()> {
        for field in ["auth-provider", "as-user-extra"] {
            ensure!(user.fields[field].is_null(), "{field} is not supported");
        }
        self.certificate = user.content("client-certificate")?.zip(user.content("client-key")?);
        let mut token = match user.text("tokenFile") {
            Some(file) => Some(String::from_utf8(user.read(file)?)?),
            None => user.text("token").map(str::to_owned),
        };
        if token.is_none() && self.certificate.is_none() && user.fields["exec"].is_object() {
            let status = run_plugin(Section { fields: &user.fields["exec"], ..user })?;
            let pem = |field: &str| non_empty(&status[field]).map(|text| text.as_bytes().to_vec());
            self.certificate = pem("clientCertificateData").zip(pem("clientKeyData"));
            token = non_empty(&status["token"]).map(str::to_owned);
        }
        self.headers.extend(token.map(|token| ("Authorization", format!("Bearer {}", token.trim()))));
        self.headers.extend(user.text("as").map(|name| ("Impersonate-User", name.to_owned())));
        self.headers.extend(user.text("as-uid").map(|uid| ("Impersonate-Uid", uid.to_owned())));
        self.headers.extend(user.strings("as-groups").map(|group| ("Impersonate-Group", group.to_owned())));
        Ok(())
    }
}

impl<'a> Section<'a> {
    fn text(self, field: &str) -> Option<&'a str> {
        non_empty(&self.fields[field])
    }

    fn strings(self, field: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.fields[field].as_array().into_iter().flatten().filter_map(Value::as_str)
    }

    /// Returns the content of `FIELD-data`, or of the file that `FIELD` names.
    fn content(self, field: &str) -> anyhow::Result<Option<Vec<u8>>> {
        match self.text(&format!("{field}-data")) {
            Some(data) => STANDARD.decode(data.trim()).map(Some).map_err(|_| anyhow!("{field}-data is not base64")),
            None => self.text(field).map(|file| self.read(file)).transpose(),
        }
    }

    fn read(self, file: &str) -> anyhow::Result<Vec<u8>> {
        let path = self.dir.join(file);
        std::fs::read(&path).with_context(|| format!("failed to read {}", path.display()))
    }
}

/// Returns whether Skein made a CA, which then identifies one cluster. Any other may sign for the proxies of several.
fn is_cluster_ca(pem: &[u8]) -> bool {
    Credential::of_pem(&String::from_utf8_lossy(pem)).is_some_and(|ca| ca.user.starts_with("skein-"))
}

fn servers_with_ca(documents: &[(Value, PathBuf)], ca: &[u8]) -> Vec<Endpoint> {
    let entries = documents.iter().flat_map(|(document, _)| document["clusters"].as_array().into_iter().flatten());
    let endpoint = |entry: &Value| {
        let cluster = section(documents, "cluster", entry["name"].as_str()?).ok()?;
        let is_usable = cluster.content("certificate-authority").ok()?? == ca && cluster.text("proxy-url").is_none();
        let server_name = cluster.text("tls-server-name").map(str::to_owned);
        is_usable.then_some(Endpoint { server: cluster.text("server")?.to_owned(), server_name })
    };
    entries.filter_map(endpoint).collect()
}

fn parse(text: &str) -> anyhow::Result<Value> {
    serde_yaml_ng::from_str(text.trim_start_matches('\u{feff}')).context("failed to parse the kubeconfig")
}

fn section<'a>(documents: &'a [(Value, PathBuf)], kind: &str, name: &str) -> anyhow::Result<Section<'a>> {
    let find = |(document, dir): &'a (Value, PathBuf)| {
        let entry = document[format!("{kind}s")].as_array()?.iter().find(|entry| entry["name"] == name)?;
        Some(Section { fields: &entry[kind], dir })
    };
    documents.iter().find_map(find).ok_or_else(|| anyhow!("the kubeconfig has no {kind} {name:?}"))
}

/// Runs a credential plugin, and returns the status of its ExecCredential.
fn run_plugin(exec: Section<'_>) -> anyhow::Result<Value> {
    let name = exec.text("command").context("exec names no command")?;
    let mut command = Command::new(if name.contains('/') { exec.dir.join(name) } else { name.into() });
    let variables = exec.fields["env"].as_array().into_iter().flatten();
    command.envs(variables.filter_map(|variable| variable["name"].as_str().zip(variable["value"].as_str())));
    let spec = json!({"interactive": std::io::IsTerminal::is_terminal(&std::io::stdin())});
    let info = json!({"apiVersion": exec.fields["apiVersion"], "kind": "ExecCredential", "spec": spec});
    command.args(exec.strings("args")).env("KUBERNETES_EXEC_INFO", info.to_string());
    let output = command.stdin(Stdio::inherit()).stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("failed to run {name:?}"))?;
    ensure!(output.status.success(), "{name:?} failed with {}", output.status);
    match serde_json::from_slice::<Value>(&output.stdout) {
        Ok(credential) if credential["status"].is_object() => Ok(credential["status"].clone()),
        _ => bail!("{name:?} printed no ExecCredential"),
    }
}

fn non_empty(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTERS: &str = "
current-context: first
clusters: [{name: home, cluster: {server: 'https://pi:6443', certificate-authority: ca.crt, tls-server-name: kubernetes}}]
contexts:
- {name: first, context: {cluster: home, user: ann, namespace: shop}}
- {name: second, context: {cluster: home, user: plugin}}
";
    const USERS: &str = r#"
current-context: second
users:
- {name: ann, user: {tokenFile: token, as: bob, as-groups: [staff]}}
- name: plugin
  user: {exec: {command: sh, args: [-c, 'echo "{\"status\": {\"token\": \"$T\"}}"'], env: [{name: T, value: fresh}]}}
"#;

    #[test]
    fn contexts_are_merged_from_files_with_relative_paths() {
        let dir = tempfile::tempdir().unwrap();
        for (name, content) in [("a", CLUSTERS), ("b", USERS), ("ca.crt", "PEM"), ("token", "secret\n")] {
            std::fs::write(dir.path().join(name), content).unwrap();
        }
        let load = |context| ClientConfig::load(&[dir.path().join("a"), dir.path().join("b")], context);
        let headers = [("Authorization", "Bearer secret"), ("Impersonate-User", "bob"), ("Impersonate-Group", "staff")];
        let expected = ClientConfig {
            server: "https://pi:6443".into(),
            server_name: Some("kubernetes".into()),
            ca: Some(b"PEM".to_vec()),
            certificate: None,
            headers: headers.map(|(name, value)| (name, value.to_owned())).into(),
            namespace: Some("shop".into()),
            others: Vec::new(),
        };
        assert_eq!(load(None).unwrap(), expected);
        assert_eq!(load(Some("second")).unwrap().headers, [("Authorization", "Bearer fresh".to_owned())]);
        assert_eq!(load(Some("third")).unwrap_err().to_string(), r#"the kubeconfig has no context "third""#);
    }

    #[test]
    fn a_server_is_always_verified() {
        let text = CLUSTERS.replace("certificate-authority: ca.crt", "insecure-skip-tls-verify: true");
        assert!(ClientConfig::of(&text).unwrap_err().to_string().contains("insecure-skip-tls-verify is not supported"));
    }
}
