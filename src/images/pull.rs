//! Decides which image a name stands for, and whether it comes from members or from its registry.
//!
//! The catalog of pushed images comes first. Then comes the Docker of a trusted member, where the policy `Always` takes
//! only the image that the registry names. A worker's answer never decides; it only shows where bytes can be had.

use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};

use crate::claims::Claim;
use crate::download::{Download, export_deadline};
use crate::error::Error;
use crate::image::{Digest, Image, canonical};
use crate::service::Images;
use crate::survey::Answer;
use crate::traits::{Access, Held};
use crate::wire::{self, Op, Query, Reply, Stage};

/// Maximum wait for another member's pull from the registry.
const MAX_WAIT: Duration = Duration::from_secs(600);
/// Shortest and longest interval between questions while another member pulls.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// Maximum number of members that are awaited in turn, so that a registry's failure is not awaited once for each node.
const MAX_AWAITED: usize = 2;

/// A pod's need for an image.
pub struct Want<'a> {
    /// The image's name.
    pub reference: &'a str,
    /// The name with a tag that the image gets in Docker.
    pub local_name: &'a str,
    /// The pod's namespace.
    pub namespace: &'a str,
    /// The image that the pod would use without a pull.
    pub present: Option<&'a Held>,
    /// For the policy `Always`, the digest that the registry has for the tag. It is awaited only if that is of use.
    pub registry_digest: Option<BoxFuture<'a, Option<String>>>,
}

/// The outcome of asking the members. Keep it until the image's privacy is recorded: the image is not offered to
/// others before, and they wait for this node's pull from the registry.
pub struct Pull {
    /// The next step; after an error it is the registry, unless the image `is_pushed`.
    pub result: Result<Found, Error>,
    /// Whether the name is in the catalog, so that no registry may be asked for it.
    pub is_pushed: bool,
    /// The failures of members that did not keep the image from arriving.
    pub faults: Vec<String>,
    claim: Claim,
}

/// The place where an image was found.
#[derive(Debug)]
pub enum Found {
    /// The image that is present is the right one.
    Present,
    /// The image is in Docker.
    Imported(Imported),
    /// No member has the image for this pod.
    Nowhere,
}

/// An image that came from members.
#[derive(Debug)]
pub struct Imported {
    /// The digest of its configuration.
    pub config: Digest,
    /// The architecture that it runs on.
    pub architecture: String,
    /// Its names in registries, each as `REPOSITORY@DIGEST`.
    pub digests: Vec<String>,
    /// The pods that may use it.
    pub access: Access,
    /// The members that sent it; empty if this node had all its blobs.
    pub senders: Vec<String>,
    /// The number of bytes that they sent, before compression.
    pub bytes: u64,
}

/// The state of one pull.
struct Puller<'a> {
    images: &'a Images,
    local_name: &'a str,
    present: Option<&'a Held>,
    registry_digest: Option<Shared<BoxFuture<'a, Option<String>>>>,
    query: Query,
    pull: Pull,
}

impl Images {
    /// Gets an image from other members, if they have it or are about to.
    pub async fn pull<'a>(&'a self, want: Want<'a>) -> Pull {
        let reference = canonical(want.reference);
        let claim = self.claims.add(&reference);
        let query = Query { reference, namespace: want.namespace.into(), is_pulling: true, ..Query::default() };
        let pull = Pull { result: Ok(Found::Nowhere), is_pushed: false, faults: Vec::new(), claim };
        let Want { local_name, present, registry_digest, .. } = want;
        let registry_digest = registry_digest.map(FutureExt::shared);
        let mut puller = Puller { images: self, local_name, present, registry_digest, query, pull };
        puller.pull.result = puller.run().await;
        if matches!(puller.pull.result, Ok(Found::Nowhere) | Err(_)) && !puller.pull.is_pushed {
            puller.pull.claim.set(Stage::Pulling);
        }
        puller.pull
    }
}

impl Puller<'_> {
    async fn run(&mut self) -> Result<Found, Error> {
        let store = self.images.store()?;
        self.query.architecture = store.architecture();
        let pushed = self.images.pushed(&self.query.reference);
        if !pushed.is_empty() {
            return self.take_pushed(&pushed, Vec::new()).await;
        }
        self.query.logins = store.logins(&self.query.reference).await;
        self.query.is_patient = self.images.take_unanswered(&self.query.reference) && self.registry_digest.is_none();
        let (started, mut awaited) = (Instant::now(), Vec::new());
        loop {
            let answers = self.images.survey(&self.query).await;
            self.query.is_patient = false;
            let pushed = trusted(&answers).map(|answer| answer.offer.pushed.clone()).find(|pushed| !pushed.is_empty());
            if let Some(pushed) = pushed {
                return self.take_pushed(&pushed, answers).await;
            }
            if let Some(found) = self.take_held(&answers).await? {
                return Ok(found);
            }
            if started.elapsed() < MAX_WAIT && self.should_wait(&answers, &mut awaited) {
                self.pull.claim.set(Stage::Waiting);
                tokio::time::sleep((started.elapsed() / 8).clamp(POLL_INTERVAL.0, POLL_INTERVAL.1)).await;
            } else if self.pull.claim.try_pull() {
                return Ok(Found::Nowhere);
            }
        }
    }

    /// Returns whether a trusted member is ahead with the same pull, and adds it to `awaited`.
    fn should_wait(&self, answers: &[Answer], awaited: &mut Vec<String>) -> bool {
        let is_ahead = |answer: &&Answer| match answer.offer.stage {
            Some(Stage::Pulling | Stage::Importing) => true,
            Some(Stage::Asking) => answer.member.name < self.images.node,
            Some(Stage::Waiting) | None => false,
        };
        let ahead = || trusted(answers).filter(is_ahead).map(|answer| &answer.member.name);
        if ahead().any(|name| awaited.contains(name)) {
            return true;
        }
        let next = ahead().min().filter(|_| awaited.len() < MAX_AWAITED);
        awaited.extend(next.cloned());
        next.is_some()
    }

    async fn take_pushed(&mut self, pushed: &[Image], answers: Vec<Answer>) -> Result<Found, Error> {
        self.pull.is_pushed = true;
        let (store, own) = (self.images.store()?, &self.query.architecture);
        let native = pushed.iter().find(|image| image.platform.architecture == *own);
        let Some(image) = native.or_else(|| pushed.iter().find(|image| store.can_run(&image.platform.architecture)))
        else {
            let platforms: Vec<_> = pushed.iter().map(|image| image.platform.to_string()).collect();
            return Err(Error::Invalid(format!(
                "no matching manifest for it was pushed, only {}",
                platforms.join(", ")
            )));
        };
        if self.is_present(image).await {
            return Ok(Found::Present);
        }
        let held = Held { architecture: image.platform.architecture.clone(), ..Held::default() };
        self.import(image, &held, answers).await
    }

    async fn is_present(&self, image: &Image) -> bool {
        let Some(present) = self.present.filter(|present| image.has_layers(&present.layers)) else { return false };
        // Only an export shows the configuration's digest of an image that was built in the containerd store.
        present.is(image)
            || present.config.is_none()
                && self.images.describe(present, &|_| true).await.is_ok_and(|own| own.config == image.config)
    }

    /// Imports the newest of the images that trusted members have under the name.
    async fn take_held(&mut self, answers: &[Answer]) -> Result<Option<Found>, Error> {
        let mut offers: Vec<_> =
            trusted(answers).filter_map(|answer| Some((answer, answer.offer.held.as_ref()?))).collect();
        offers.retain(|(_, held)| held.architecture == self.query.architecture);
        if let Some(digest) = &self.registry_digest {
            // Docker's own check of an image that it has pulled is cheaper, and free of Docker Hub's rate limit.
            let present = self.present;
            let is_news = |held: &Held| present.is_none_or(|present| present.digests != held.digests);
            if !offers.iter().any(|(_, held)| is_news(held)) && present.is_none_or(|present| present.config.is_none()) {
                return Ok(None);
            }
            let Some(digest) = digest.clone().await else { return Ok(Some(Found::Nowhere)) };
            let has_digest = |held: &Held| held.digests.iter().any(|name| name.ends_with(&format!("@{digest}")));
            if present.is_some_and(has_digest) {
                return Ok(Some(Found::Present));
            }
            offers.retain(|(_, held)| has_digest(held));
        }
        let newest = offers.iter().map(|(_, held)| held.created).max();
        offers.retain(|(_, held)| Some(held.created) == newest);
        for (answer, held) in &offers {
            if let Some(image) = self.describe(answer, held).await {
                // The member has just exported the image, so it is the quickest source.
                let answers = std::iter::once(*answer).chain(answers).cloned().collect();
                return self.import(&image, held, answers).await.map(Some);
            }
        }
        if offers.is_empty() { Ok(None) } else { Err(Error::Members(std::mem::take(&mut self.pull.faults).join("; "))) }
    }

    async fn describe(&mut self, Answer { member, .. }: &Answer, held: &Held) -> Option<Image> {
        let reply = async {
            let mut stream = self.images.request(member, &self.query, Op::Describe).await?;
            wire::read_reply(&mut stream, export_deadline(held.size)).await
        };
        let why = match reply.await {
            Ok(Reply::Image(image)) if image.has_layers(&held.layers) => return Some(image),
            Ok(_) => "the image has changed".into(),
            Err(error) => error.to_string(),
        };
        self.pull.faults.push(format!("node {:?} failed to send the image: {why}", member.name));
        None
    }

    async fn import(&mut self, image: &Image, held: &Held, answers: Vec<Answer>) -> Result<Found, Error> {
        self.pull.claim.set(Stage::Importing);
        let mut download = Download::new(self.images, &self.query, image, answers);
        self.images.import(&mut download, self.local_name).await?;
        let Download { senders, bytes, faults, .. } = download;
        self.pull.faults.extend(faults);
        let Held { architecture, digests, access, .. } = held.clone();
        Ok(Found::Imported(Imported { config: image.config.digest, architecture, digests, access, senders, bytes }))
    }
}

fn trusted(answers: &[Answer]) -> impl Iterator<Item = &Answer> {
    answers.iter().filter(|answer| answer.member.is_trusted)
}
