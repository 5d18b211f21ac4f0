//! The certificates of this node: the API server's and the administrator's. Members that hold the authority's key sign
//! for themselves and for others, which ask them. Kept on disk, so that a node that starts cut off from all
//! others serves its API at once; renewed while the agent runs.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use rcgen::{KeyPair, SubjectPublicKeyInfo};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use skein_api as api;
use skein_auth::trust::authority::ADMIN_LIFETIME;
use skein_auth::trust::{Authority, Credential, Roll, TrustError};
use skein_base::ids::NodeId;
use skein_base::time::Wall;
use skein_io::{Call, Calls, Stream};
use skein_net::mesh::Directory;
use skein_object::{Key, kinds};
use skein_state::store::Snapshot;

use crate::agent::host::{clock, routes};
use crate::agent::peer::wire;
use crate::config;
use crate::disk::{Files, sealed};

use super::at_rest::AtRest;
use super::authority::Keyholder;

/// The file that keeps certificates and their keys.
pub const FILE: &str = "certificates";

/// How long a member may take to sign.
const PATIENCE: Duration = Duration::from_secs(5);
/// How soon an attempt that failed is repeated.
const RETRY: Duration = Duration::from_secs(1);
/// How often it is looked whether certificates are old.
const LOOK: Duration = Duration::from_secs(600);
/// How many names and addresses a certificate may have.
const MAX_NAMES: usize = 128;
/// How many earlier builds sign.
const FEW_NAMES: usize = 16;
/// How often it is looked whether the host has new ones.
const GLANCE: Duration = Duration::from_secs(3);
/// The annotation of a Node with more names for its API.
const API_NAMES: &str = "skein.dev/api-names";

/// A certificate and its key, in PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    /// The certificate.
    pub certificate: String,
    /// The key.
    pub key: String,
}

/// What this node has.
#[derive(Clone, Serialize, Deserialize)]
pub struct Kept {
    /// Under which names the server may be called.
    names: Vec<String>,
    /// At which addresses.
    addresses: Vec<IpAddr>,
    /// When they were issued.
    issued: Wall,
    /// The authority that signed; earlier builds knew one only.
    #[serde(default)]
    authority: Option<String>,
    /// The API server's.
    server: Pair,
    /// The administrator's.
    pub admin: Pair,
}

impl Kept {
    /// One for the last address does for a host that has none now.
    fn serves(&self, names: &[String], addresses: &[IpAddr]) -> bool {
        self.names == names && addresses.iter().all(|address| self.addresses.contains(address))
    }

    /// Tells whether a third of the life is left at most; or they are of the future, by a clock that was wrong.
    fn is_old(&self, now: Wall) -> bool {
        now >= self.issued + ADMIN_LIFETIME * 2 / 3 || self.issued.0 > now.0 + 3_600_000_000
    }

    /// Tells whether they are revoked, of a former authority, or from before the administrator's named its member.
    fn is_void(&self, roll: &Roll, now: Wall) -> bool {
        let Some(authorities) = roll.authorities() else { return false };
        let admin = Credential::of_pem(&self.admin.certificate).filter(|admin| admin.node.is_some());
        self.authority.as_ref() != Some(&authorities.current) || !admin.is_some_and(|admin| roll.holds(&admin, now))
    }
}

/// The content of [`FILE`]. An earlier build takes the encrypted form for damage, and gets new certificates.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    Encrypted { encrypted: String },
    Clear(Box<Kept>),
}

impl Stored {
    fn of(kept: &Kept, at_rest: &AtRest) -> Self {
        if !at_rest.is_on {
            return Self::Clear(Box::new(kept.clone()));
        }
        Self::Encrypted { encrypted: at_rest.protect(FILE, &serde_json::to_string(kept).expect("it has no maps")) }
    }

    fn open(self, at_rest: &AtRest) -> Option<Kept> {
        match self {
            Self::Clear(kept) => Some(*kept),
            Self::Encrypted { encrypted } => serde_json::from_str(&at_rest.reveal(FILE, &encrypted)?).ok(),
        }
    }
}

/// What a member asks another to sign.
#[derive(Debug, Serialize, Deserialize)]
pub struct SignRequest {
    server_key: String,
    names: Vec<String>,
    addresses: Vec<IpAddr>,
    admin_key: String,
}

/// What comes back: both certificates, or why not.
#[derive(Debug, Serialize, Deserialize)]
pub struct Signed {
    server: String,
    admin: String,
}

/// Signs for members.
///
/// # Errors
/// One sentence.
pub fn sign(authority: Option<&Authority>, node: &NodeId, request: &SignRequest, now: Wall) -> Result<Signed, String> {
    let authority = authority.ok_or("this node does not hold the authority's key")?;
    if request.names.is_empty() || request.names.len() + request.addresses.len() > MAX_NAMES {
        return Err(format!("a certificate has 1 to {MAX_NAMES} names and addresses"));
    }
    let key = |pem: &str| {
        let source = |source| TrustError::Certificate { what: "the public key".into(), source };
        SubjectPublicKeyInfo::from_pem(pem).map_err(source).map_err(|e| e.to_string())
    };
    let (server_key, admin_key) = (key(&request.server_key)?, key(&request.admin_key)?);
    let server = authority.server(&server_key, &request.names, &request.addresses, now).map_err(|e| e.to_string())?;
    let admin = authority.administrator(&admin_key, node, now).map_err(|e| e.to_string())?;
    Ok(Signed { server, admin })
}

/// Answers a member that asks for certificates.
///
/// # Errors
/// The stream's.
pub async fn serve(authority: Option<&Authority>, from: &NodeId, mut stream: Stream) -> io::Result<()> {
    let request: SignRequest = wire::read(&mut stream).await?;
    wire::write(&mut stream, &sign(authority, from, &request, clock::now().wall)).await
}

/// Keeps this node's certificates.
pub struct Certificates {
    /// This node's key and name, and the address of the API's Service.
    pub node: (NodeId, String, Ipv4Addr),
    /// The authority.
    pub keyholder: Keyholder,
    /// The way to members that may.
    pub calls: Arc<dyn Calls>,
    /// Who they are.
    pub directory: watch::Receiver<Arc<Directory>>,
    /// Where they are kept.
    pub files: Box<dyn Files + Sync>,
    /// What the API shows.
    pub api: api::Certificate,
    /// What the kubeconfig carries: the administrator's certificate, and those of the authorities.
    pub admin: watch::Sender<Option<(Pair, String)>>,
    /// Lists further names and addresses that the API is called by.
    pub more: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    at_rest: AtRest,
    kept: Option<Kept>,
}

impl Certificates {
    /// Takes up what is on disk, and stores it again if `at_rest` calls for the other form.
    pub fn open(
        node: (NodeId, String, Ipv4Addr),
        keyholder: Keyholder,
        calls: Arc<dyn Calls>,
        directory: watch::Receiver<Arc<Directory>>,
        files: Box<dyn Files + Sync>,
        at_rest: AtRest,
    ) -> Self {
        let stored = sealed::read::<Stored>(&*files, FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "new certificates are needed");
            None
        });
        let is_in_other_form = matches!(stored, Some(Stored::Encrypted { .. })) != at_rest.is_on;
        let kept = stored.and_then(|stored| stored.open(&at_rest));
        let (api, admin) = (api::Certificate::default(), watch::Sender::new(None));
        let mut certificates =
            Self { node, keyholder, calls, directory, files, api, admin, more: Box::new(Vec::new), at_rest, kept };
        if is_in_other_form {
            certificates.store();
        }
        certificates
    }

    fn store(&mut self) {
        let Some(kept) = &self.kept else { return };
        if let Err(error) = sealed::write(&mut *self.files, FILE, &Stored::of(kept, &self.at_rest)) {
            tracing::warn!(%error, "failed to store the certificates; the next start tries again");
        }
    }

    /// Makes sure that there are certificates for this address.
    ///
    /// # Errors
    /// One sentence: nobody signs just now. Those that there are, are shown.
    pub async fn refresh(&mut self, address: Ipv4Addr) -> Result<(), String> {
        let (names, addresses) = self.wanted(address);
        let (now, authority) = (clock::now().wall, Some(self.keyholder.authorities().current));
        if let Some(kept) = &self.kept {
            self.show(kept)?;
            if kept.serves(&names, &addresses) && !kept.is_old(now) && !kept.is_void(&self.keyholder.roll(), now) {
                return Ok(());
            }
        }
        let key = || KeyPair::generate().map_err(|e| e.to_string());
        let (server, admin) = (key()?, key()?);
        let request = SignRequest {
            server_key: server.public_key_pem(),
            admin_key: admin.public_key_pem(),
            names: names.clone(),
            addresses: addresses.clone(),
        };
        let signed = self.have_signed(&request, now).await?;
        let pair = |certificate, key: &KeyPair| Pair { certificate, key: key.serialize_pem() };
        let (server, admin) = (pair(signed.server, &server), pair(signed.admin, &admin));
        let kept = Kept { names, addresses, issued: now, authority, server, admin };
        if kept.is_void(&self.keyholder.roll(), now) {
            return Err("what was signed just now does not hold".into());
        }
        self.show(&kept)?;
        self.kept = Some(kept);
        self.store();
        Ok(())
    }

    fn wanted(&self, address: Ipv4Addr) -> (Vec<String>, Vec<IpAddr>) {
        let (mut names, mut addresses) = (names(&self.node.1), addresses(address, self.node.2));
        let most = if self.keyholder.signer().is_some() { MAX_NAMES } else { FEW_NAMES };
        for name in (self.more)() {
            match name.parse() {
                _ if names.len() + addresses.len() >= most => break,
                Ok(address) if !addresses.contains(&address) => addresses.push(address),
                Err(_) if config::is_api_name(&name) && !names.contains(&name) => names.push(name),
                _ => {}
            }
        }
        (names, addresses)
    }

    /// Returns when the host has got a name that the certificate lacks, or the clock has leapt.
    async fn outgrown(&self, address: Ipv4Addr) {
        loop {
            sleep(GLANCE).await;
            let (names, addresses) = self.wanted(address);
            if !self
                .kept
                .as_ref()
                .is_some_and(|kept| kept.serves(&names, &addresses) && !kept.is_old(clock::now().wall))
            {
                return;
            }
        }
    }

    fn show(&self, kept: &Kept) -> Result<(), String> {
        self.api.set(&kept.server.certificate, &kept.server.key).map_err(|e| e.to_string())?;
        let new = Some((kept.admin.clone(), self.keyholder.authorities().believed(clock::now().wall)));
        self.admin.send_if_modified(|admin| std::mem::replace(admin, new.clone()) != new);
        Ok(())
    }

    async fn have_signed(&self, request: &SignRequest, now: Wall) -> Result<Signed, String> {
        if let Some(authority) = self.keyholder.signer() {
            return sign(Some(&authority), &self.node.0, request, now);
        }
        let names: Vec<String> = {
            let (roll, directory) = (self.keyholder.roll(), self.directory.borrow());
            directory.iter().filter(|(id, _)| roll.members.is_trusted(id)).map(|(_, peer)| peer.name.clone()).collect()
        };
        let mut refusals = BTreeMap::new();
        for name in names {
            match timeout(PATIENCE, ask(&*self.calls, &name, request)).await {
                Ok(Ok(Ok(signed))) => return Ok(signed),
                Ok(Ok(Err(refusal))) => refusals.insert(name, refusal),
                Ok(Err(error)) => refusals.insert(name, error.to_string()),
                Err(_) => refusals.insert(name, "it does not answer".into()),
            };
        }
        Err(format!("no member that holds the authority's key can be asked ({refusals:?})"))
    }

    /// Keeps certificates fresh and for the right address, until `shutdown`.
    pub async fn run(
        mut self,
        mut address: watch::Receiver<Ipv4Addr>,
        mut rolls: watch::Receiver<Arc<Roll>>,
        shutdown: CancellationToken,
    ) {
        let mut complained = false;
        let work = async {
            loop {
                let here = *address.borrow_and_update();
                let pause = match self.refresh(here).await {
                    Ok(()) => {
                        complained = false;
                        LOOK
                    }
                    Err(reason) => {
                        if !std::mem::replace(&mut complained, true) {
                            tracing::warn!(reason, "the API has no new certificate yet");
                        }
                        RETRY
                    }
                };
                tokio::select! {
                    () = sleep(pause) => {}
                    () = self.outgrown(here) => {}
                    changed = rolls.changed() => if changed.is_err() { return },
                    changed = address.changed() => if changed.is_err() { return },
                }
            }
        };
        shutdown.run_until_cancelled(work).await;
    }
}

async fn ask(calls: &dyn Calls, node: &str, request: &SignRequest) -> io::Result<Result<Signed, String>> {
    let mut stream = calls.call(node, Call::Sign).await?;
    wire::write(&mut stream, request).await?;
    wire::read(&mut stream).await
}

/// Lists the names that were `given`, those that the Node is annotated with, and the host's own with its addresses.
pub fn more_names(given: &[String], view: &Snapshot, node: &str) -> Vec<String> {
    let node = view.get(&Key::cluster(&kinds::NODE, node)).map(|node| node.value()).unwrap_or_default();
    let annotated = node["metadata"]["annotations"][API_NAMES].as_str().unwrap_or_default().split(',').map(str::trim);
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let local = format!("{}.local", host.split('.').next().unwrap_or_default());
    let names = given.iter().map(String::as_str).chain(annotated).chain([&*host, &*local]).map(str::to_ascii_lowercase);
    names.chain(routes::addresses().iter().map(IpAddr::to_string)).collect()
}

fn names(node: &str) -> Vec<String> {
    let common = ["localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc"].map(str::to_owned);
    let own = [format!("kubernetes.default.svc.{}", config::DOMAIN), node.to_owned()];
    common.into_iter().chain(own).collect()
}

fn addresses(host: Ipv4Addr, service: Ipv4Addr) -> Vec<IpAddr> {
    [host, Ipv4Addr::LOCALHOST, service].map(IpAddr::V4).into()
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;

    use skein_auth::trust::Members;
    use skein_auth::trust::fixtures::{cluster, id, key, signed_member};
    use skein_net::mesh::Peer;

    use crate::config::KeyPlace;
    use crate::disk::MemoryFiles;

    use super::*;

    const ME: NodeId = NodeId([2; 32]);

    /// A way to n1, which may hold the key, while the wire is whole.
    struct Wire(Option<Arc<Authority>>);

    impl Calls for Wire {
        fn call(&self, _: &str, _: Call) -> BoxFuture<'static, io::Result<Stream>> {
            let authority = self.0.clone();
            Box::pin(async move {
                let (here, there) = tokio::io::duplex(1024);
                tokio::spawn(async move { serve(authority.as_deref(), &ME, Box::new(there)).await });
                Ok(Box::new(here) as Stream)
            })
        }
    }

    fn authority() -> Arc<Authority> {
        Arc::new(Authority::new(KeyPair::generate().unwrap(), "skein", clock::now().wall).unwrap())
    }

    fn certificates(own: Option<&Authority>, far: Option<Arc<Authority>>, files: &MemoryFiles) -> Certificates {
        stored_with(AtRest::new(&key(2), KeyPlace::File), own, far, files)
    }

    fn stored_with(
        at_rest: AtRest,
        own: Option<&Authority>,
        far: Option<Arc<Authority>>,
        files: &MemoryFiles,
    ) -> Certificates {
        let peer = Peer { name: "n1".into(), addresses: Vec::new() };
        let directory = watch::Sender::new(Arc::new(Directory::from([(id(1), peer)])));
        let roll = Roll { members: Members::of(cluster(), [&signed_member(1, 1)[..]]), ..Roll::default() };
        let (pem, key) = (own.map_or("", Authority::pem), own.map(Authority::key_pem));
        let own = Keyholder::new(ME, pem, key.as_deref(), watch::channel(Arc::new(roll)).1).unwrap();
        let node = (ME, "n2".to_owned(), Ipv4Addr::new(10, 96, 0, 1));
        Certificates::open(node, own, Arc::new(Wire(far)), directory.subscribe(), Box::new(files.clone()), at_rest)
    }

    fn here() -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, 2)
    }

    #[tokio::test]
    async fn a_member_without_the_key_has_another_sign_and_keeps_what_it_got() {
        let files = MemoryFiles::default();
        let mut first = certificates(None, Some(authority()), &files);
        first.refresh(here()).await.unwrap();
        let got = first.admin.borrow().clone().unwrap();
        // Cut off from all others, it goes on with them after a restart, but gets none for another address.
        let mut again = certificates(None, None, &files);
        again.refresh(here()).await.unwrap();
        assert_eq!(again.admin.borrow().clone(), Some(got.clone()));
        assert!(again.refresh(Ipv4Addr::new(192, 0, 2, 3)).await.unwrap_err().contains("n1"));
        assert_eq!(again.admin.borrow().clone(), Some(got));
    }

    #[tokio::test]
    async fn another_address_or_old_age_calls_for_new_ones() {
        let files = MemoryFiles::default();
        let mut own = certificates(Some(&authority()), None, &files);
        own.refresh(here()).await.unwrap();
        let first = own.admin.borrow().clone();
        own.refresh(Ipv4Addr::new(192, 0, 2, 3)).await.unwrap();
        let second = own.admin.borrow().clone();
        assert_ne!(first, second);
        own.kept.as_mut().unwrap().issued.0 -= i64::try_from(ADMIN_LIFETIME.as_micros() * 2 / 3).unwrap();
        own.refresh(Ipv4Addr::new(192, 0, 2, 3)).await.unwrap();
        assert_ne!(own.admin.borrow().clone(), second);
    }

    #[tokio::test]
    async fn stored_keys_follow_the_place_of_the_machines_key() {
        let files = MemoryFiles::default();
        let mut first = certificates(Some(&authority()), None, &files);
        first.refresh(here()).await.unwrap();
        let admin = first.kept.map(|kept| kept.admin);
        for (place, is_clear) in [(KeyPlace::Host, false), (KeyPlace::File, true), (KeyPlace::Tpm, false)] {
            let opened = stored_with(AtRest::new(&key(2), place), None, None, &files);
            assert_eq!(opened.kept.map(|kept| kept.admin), admin);
            assert_eq!(String::from_utf8_lossy(&files.read(FILE).unwrap()).contains("PRIVATE KEY"), is_clear);
            assert_eq!(sealed::read::<Kept>(&files, FILE).is_ok(), is_clear, "the clear form is the released one");
        }
        assert!(stored_with(AtRest::new(&key(3), KeyPlace::Host), None, None, &files).kept.is_none());
    }

    #[test]
    fn bad_requests_are_refused_in_a_sentence() {
        let ca = authority();
        let key = KeyPair::generate().unwrap().public_key_pem();
        let names = vec!["n1".to_owned()];
        let request = |server_key: &str, names: &[String]| SignRequest {
            server_key: server_key.into(),
            names: names.to_vec(),
            addresses: Vec::new(),
            admin_key: key.clone(),
        };
        let now = clock::now().wall;
        assert!(sign(Some(&ca), &ME, &request(&key, &names), now).is_ok());
        assert!(sign(None, &ME, &request(&key, &names), now).unwrap_err().contains("authority"));
        assert!(sign(Some(&ca), &ME, &request("rubbish", &names), now).unwrap_err().contains("public key"));
        assert!(sign(Some(&ca), &ME, &request(&key, &vec!["n".into(); 999]), now).is_err());
    }
}
