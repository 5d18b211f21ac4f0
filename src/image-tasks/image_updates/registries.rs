//! Asks an image's mirrors and registry. Each question goes out once for each namespace, repository and login.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hyper::StatusCode;

use skein_base::time::Wall;
use skein_host::clock;
use skein_image_transfer::{RegistryError, Repository};
use skein_runtime::docker::Source;
use skein_update_policy::images::{Reference, Release};

use super::Updater;
use super::transport::Transport;

/// Time for which later rounds of checks reuse the answers.
const ANSWER_LIFETIME: Duration = Duration::from_secs(30);
/// Size of a namespace's answers at which they are dropped. A user chooses the registry and the number of repositories.
const MAX_ANSWER_BYTES: usize = 2 << 20;
/// The pause after a 429 without a `Retry-After`.
const DEFAULT_HOLD: Duration = Duration::from_hours(1);
/// The limits of that pause.
const HOLD_RANGE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_hours(24));

/// A failed check.
#[derive(Clone)]
pub struct Failure {
    pub message: String,
    /// The end of the registry's rate limit.
    pub not_before: Option<Wall>,
    /// Whether the registry lacks what was asked for.
    is_missing: bool,
    /// Whether it has refused the login, or the lack of one.
    pub is_denied: bool,
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self { message, not_before: None, is_missing: false, is_denied: false }
    }
}

#[derive(Clone, PartialEq)]
enum Question {
    Tags,
    Digest(String),
    Created(String),
    /// Answered with the digest if it is that of an index.
    Index(String),
    /// The configurations of a digest for an architecture.
    Builds(String, String),
}

/// A registry and a login, which is what rate limits count.
type Account = (String, Option<String>);
type Reply = Result<Vec<String>, Failure>;

/// The registries' rate limits, which hold for all namespaces.
#[derive(Default)]
pub struct Holds(Mutex<BTreeMap<Account, Failure>>);

impl Holds {
    fn current(&self) -> MutexGuard<'_, BTreeMap<Account, Failure>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, hold| hold.not_before > Some(clock::now().wall));
        all
    }
}

/// The registries' recent answers for one namespace.
pub struct Registries<'a> {
    updater: &'a Updater,
    namespace: String,
    /// The user's request for which the answers were last dropped.
    request: String,
    since: Instant,
    answers: Vec<((Account, String, Question), Reply)>,
    /// A registry that is down costs one timeout, however many images it has.
    transports: Vec<((String, bool), Result<Transport, String>)>,
    holds: &'a Holds,
}

impl<'a> Registries<'a> {
    pub fn new(updater: &'a Updater, holds: &'a Holds, namespace: String) -> Self {
        let (request, answers, transports) = Default::default();
        Self { updater, namespace, request, since: Instant::now(), answers, transports, holds }
    }

    /// Drops old answers, between two rounds.
    pub fn expire(&mut self) {
        if self.transports.is_empty() || self.since.elapsed() > ANSWER_LIFETIME {
            self.forget();
        }
    }

    /// Drops the answers from before a user's request.
    pub fn begin(&mut self, request: Option<&str>) {
        if let Some(request) = request.filter(|request| *request != self.request) {
            self.request = request.into();
            self.forget();
        }
    }

    /// Drops the answers that give a release's tag another digest. A pod may have pulled it since, and the older
    /// digest would pass for an update.
    pub fn forget_others(&mut self, release: &Release) {
        let asked = Question::Digest(release.tag.clone());
        let is_same = |reply: &Reply| reply.as_ref().is_ok_and(|digests| digests.contains(&release.digest));
        self.answers.retain(|((.., question), reply)| *question != asked || is_same(reply));
    }

    /// Drops the answers if they take too much memory.
    pub fn trim(&mut self) {
        let kept = self.answers.iter().filter_map(|(_, reply)| reply.as_ref().ok()).flatten();
        if kept.map(|text| size_of::<String>() + text.len()).sum::<usize>() > MAX_ANSWER_BYTES {
            self.answers.clear();
        }
    }

    fn forget(&mut self) {
        (self.answers, self.transports, self.since) = (Vec::new(), Vec::new(), Instant::now());
    }

    /// Lists the tags. The image's own registry comes first, because a mirror may list only what it has cached.
    pub async fn tags(&mut self, sources: &[Source]) -> Reply {
        let (mirrors, own): (Vec<_>, Vec<_>) = sources.iter().partition(|source| source.is_mirror);
        self.ask([own, mirrors].concat(), Question::Tags).await
    }

    /// Returns the release that a pull of `tag` would get.
    pub async fn release(&mut self, sources: &[Source], tag: &str) -> Result<Release, Failure> {
        let digest = self.ask(sources.iter().collect(), Question::Digest(tag.into())).await?.concat();
        Ok(Release::new(tag, &digest).ok_or_else(|| format!("the tag {tag:?} is invalid"))?)
    }

    /// Picks, among the digests that a node has for one image, the one that its tag had. Podman lists the index, this
    /// architecture's manifest, and for an image from another node a manifest of its own making.
    pub async fn tagged_among(&mut self, sources: &[Source], releases: &[Release]) -> Result<Option<Release>, Failure> {
        let Some(mut best) = releases.last() else { return Ok(None) };
        if releases.iter().all(|release| release == best) {
            return Ok(Some(best.clone()));
        }
        // Unlike the questions below, this one does not count as a pull.
        if let Some(tagged) = self.release(sources, &best.tag).await.ok().filter(|it| releases.contains(it)) {
            return Ok(Some(tagged));
        }
        for release in releases {
            match self.ask(sources.iter().collect(), Question::Index(release.digest.clone())).await {
                Ok(index) if index.is_empty() => best = release,
                Ok(_) => return Ok(Some(release.clone())),
                Err(failure) if failure.is_missing => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(Some(best.clone()))
    }

    /// Returns the build date of a release, unless it has none. Only the `running` release may have been deleted:
    /// another has just been resolved, and without its date an older image would pass for an update.
    pub async fn built(
        &mut self,
        sources: &[Source],
        release: &Release,
        running: &Release,
    ) -> Result<Option<Wall>, Failure> {
        match self.ask(sources.iter().collect(), Question::Created(release.digest.clone())).await {
            Err(failure) if failure.is_missing && release.digest == running.digest => Ok(None),
            Err(failure) if failure.is_missing => {
                Err(format!("failed to read the build date of {release}: {}", failure.message).into())
            }
            reply => Ok(reply?.concat().parse().ok().map(|date: jiff::Timestamp| Wall(date.as_microsecond()))),
        }
    }

    /// Returns the digests of the configurations that a release has for `architecture`.
    pub async fn builds(&mut self, sources: &[Source], release: &Release, architecture: &str) -> Reply {
        self.ask(sources.iter().collect(), Question::Builds(release.digest.clone(), architecture.into())).await
    }

    /// Returns the first answer, or else the failure at the image's own registry with its best login.
    async fn ask(&mut self, sources: Vec<&Source>, question: Question) -> Reply {
        let mut failure = None;
        for source in sources {
            let path = Reference::parse(&source.reference).path();
            for login in &source.logins {
                let login = login.as_ref().map(|login| format!("{}:{}", login.user, login.password));
                match self.ask_once(source, ((source.registry.clone(), login), path.into(), question.clone())).await {
                    Ok(answer) => return Ok(answer),
                    Err(error) => failure = failure.or((!source.is_mirror).then_some(error)),
                }
            }
        }
        Err(failure.expect("the sources include the image's own registry"))
    }

    async fn ask_once(&mut self, source: &Source, key: (Account, String, Question)) -> Reply {
        let (account, path, question) = &key;
        if let Some((_, reply)) = self.answers.iter().find(|(asked, _)| *asked == key) {
            return reply.clone();
        }
        if let Some(hold) = self.holds.current().get(account) {
            return Err(hold.clone());
        }
        self.trim();
        let reply = self.send(source, account, path, question).await.map_err(|error| failure(&account.0, &error));
        match &reply {
            Err(hold) if hold.not_before.is_some() => drop(self.holds.current().insert(key.0, hold.clone())),
            _ => self.answers.push((key, reply.clone())),
        }
        reply
    }

    async fn send(
        &mut self,
        source: &Source,
        account: &Account,
        path: &str,
        question: &Question,
    ) -> Result<Vec<String>, RegistryError> {
        let (registry, login) = account;
        let key = (registry.clone(), source.is_configured);
        let at = self.transports.iter().position(|(known, _)| *known == key).unwrap_or(self.transports.len());
        if at == self.transports.len() {
            self.transports.push((key, Transport::connect(self.updater, source, &self.namespace).await));
        }
        let transport = self.transports[at].1.as_ref().map_err(|why| RegistryError::Unreachable(why.clone()))?;
        let url =
            Repository::url(transport.scheme, registry, path).ok_or(RegistryError::Status(StatusCode::NOT_FOUND))?;
        let mut repository = Repository::new(transport, url, login.as_deref(), transport.chosen_by.as_deref());
        match question {
            Question::Tags => repository.tags().await,
            Question::Digest(tag) => Ok(vec![repository.digest(tag).await?.to_string()]),
            Question::Index(digest) => Ok(Vec::from_iter(repository.is_index(digest).await?.then(|| digest.clone()))),
            Question::Builds(digest, architecture) => repository.configurations(digest, architecture).await,
            Question::Created(digest) => Ok(repository.created(digest).await?.into_iter().collect()),
        }
    }
}

fn failure(registry: &str, error: &RegistryError) -> Failure {
    let mut failure = Failure::from(format!("{registry} {error}"));
    match error {
        RegistryError::Limited(retry_after) => {
            let now = clock::now().wall;
            let end = now + hold(retry_after.as_deref().unwrap_or_default(), now);
            failure.message += &format!("; it is not asked again before {end}");
            failure.not_before = Some(end);
        }
        RegistryError::Status(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            failure.message += "; check the imagePullSecrets";
            failure.is_denied = true;
        }
        RegistryError::Status(StatusCode::NOT_FOUND) => failure.is_missing = true,
        _ => {}
    }
    failure
}

/// Reads a `Retry-After`, which is a number of seconds or a date (RFC 9110).
fn hold(retry_after: &str, now: Wall) -> Duration {
    let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(retry_after);
    let until = date.map_or(DEFAULT_HOLD, |date| Wall(date.as_microsecond()).since(now));
    retry_after.parse().map_or(until, Duration::from_secs).clamp(HOLD_RANGE.0, HOLD_RANGE.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_within_limits() {
        for (header, seconds) in
            [("90", 90), ("Thu, 01 Jan 1970 00:02:00 GMT", 120), ("0", 5), ("999999", 86_400), ("", 3_600)]
        {
            assert_eq!(hold(header, Wall(0)).as_secs(), seconds, "{header}");
        }
    }
}
