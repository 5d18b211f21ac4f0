//! Sends [notifications](skein_insight::notify) to the cluster's webhook.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{Request, Response};
use serde_json::json;
use tokio::time::{sleep, timeout};
use url::Position;

use skein_auth::trust::{ADMINS, User};
use skein_base::time::Mono;
use skein_http::{Client, Error};
use skein_insight::notify::{self, Message, Payload, Tracker, Webhook};
use skein_insight::words::Glossary;
use skein_insight::{Finding, ObjectRef, why};
use skein_io::task;
use skein_object::{Note, NoteType};
use skein_state::store::{Change, Entry, Precondition};

use crate::serving::body::MAX_BODY;
use crate::serving::state::Api;
use crate::serving::status::Status;
use crate::{extensions::outbound, serving::respond};

/// Timeout for delivering one message.
const SEND_TIMEOUT: Duration = Duration::from_secs(8);
/// The shortest interval between two checks for problems.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest interval between two checks for problems.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The task that sends notifications while this node is the sender.
struct Notifier {
    api: Arc<Api>,
    node: String,
    started: Instant,
    tracker: Tracker,
    /// Whether the tracker has announcements that the Secret lacks, such as while the disk is full.
    is_unsaved: bool,
}

impl Api {
    /// Sends one message from this node. Returns `true` if it was delivered, or if no webhook is configured.
    pub async fn notify(&self, message: &Message) -> bool {
        let Some(secret) = self.handle.snapshot().get(&notify::secret()).cloned() else { return true };
        let sent = match Webhook::of(&secret.value()) {
            Ok(webhook) => deliver(&webhook, message, &self.node, &Glossary::default()).await,
            Err(error) => Err(error.to_string()),
        };
        sent.map_err(|error| warn(self, &secret, error)).is_ok()
    }

    /// Sends notifications whenever they are configured and `node` is the sender. Returns when the event loop stops.
    pub async fn send_notifications(self: Arc<Self>, node: String) -> Option<()> {
        let (handle, key) = (self.handle.clone(), notify::secret());
        let mut notifier =
            Notifier { api: self, node, started: Instant::now(), tracker: Tracker::default(), is_unsaved: false };
        loop {
            let snapshot = handle.wait_until(|snapshot| snapshot.get(&key).is_some()).await?;
            let secret = snapshot.get(&key).filter(|_| notify::is_sender(&snapshot, &notifier.node)).cloned();
            drop(snapshot);
            let interval = match secret {
                Some(secret) => notifier.check(&secret).await,
                None => {
                    notifier.tracker.pause();
                    // Another node may record newer announcements meanwhile.
                    notifier.is_unsaved = false;
                    MIN_CHECK_INTERVAL
                }
            };
            sleep(interval).await;
            if handle.snapshot().get(&key).is_none() {
                (notifier.tracker, notifier.is_unsaved) = (Tracker::default(), false);
            }
        }
    }
}

impl Notifier {
    /// Sends the message that is due, and returns the time until the next check.
    async fn check(&mut self, secret: &Entry) -> Duration {
        let webhook = match Webhook::of(&secret.value()) {
            Ok(webhook) => webhook,
            Err(error) => {
                warn(&self.api, secret, error.to_string());
                return MAX_CHECK_INTERVAL;
            }
        };
        if !self.is_unsaved {
            self.tracker.load(&secret.value());
        }
        let api = Arc::clone(&self.api);
        let problems = move || api.with_scope(&admin(), why::to_announce);
        let Ok(problems) = task::blocking(problems).await else { return MAX_CHECK_INTERVAL };
        if let Some(message) = self.tracker.observe(Mono(self.started.elapsed()), webhook.delay, problems) {
            let api = Arc::clone(&self.api);
            let glossary = task::blocking(move || api.with_scope(&admin(), |scope| Glossary::of(scope, None))).await;
            match deliver(&webhook, &message, &self.node, &glossary.unwrap_or_default()).await {
                Ok(()) => {
                    self.tracker.delivered(&message);
                    self.is_unsaved = true;
                }
                Err(error) => warn(&self.api, secret, error),
            }
        }
        if self.is_unsaved {
            self.is_unsaved = self.save().await.is_none();
        }
        (webhook.delay / 4).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)
    }

    async fn save(&self) -> Option<()> {
        let secret = self.api.handle.snapshot().get(&notify::secret()).cloned()?;
        let mut object = secret.value();
        self.tracker.store(&mut object);
        let change = Change::Update { key: secret.key.clone(), object, when: Precondition::unchanged(&secret) };
        timeout(SEND_TIMEOUT, self.api.handle.commit(change, false)).await.ok()?.ok().map(drop)
    }
}

fn warn(api: &Api, secret: &Entry, error: String) {
    tracing::warn!(error, "failed to send a notification");
    api.handle.note(Note {
        regarding: secret.key.clone(),
        uid: secret.uid,
        field_path: String::new(),
        kind: NoteType::Warning,
        reason: "NotificationFailed",
        message: error,
        component: "skein-notifier",
        cause: None,
    });
}

/// Sends a test message from this node.
///
/// # Errors
/// 404 if no webhook is configured, 400 if its settings are invalid, 503 if it does not accept the message.
pub async fn test(api: &Api) -> Result<Response<Body>, Status> {
    let key = notify::secret();
    let secret = api.handle.snapshot().get(&key).ok_or_else(|| Status::not_found(&key))?.value();
    let webhook = Webhook::of(&secret).map_err(|error| Status::bad_request(format!("{key}: {error}")))?;
    let node = api.with_scope(&admin(), |scope| scope.node.to_owned());
    let finding = Finding::info("Test", ObjectRef::cluster(), "This is a test: notifications work.");
    deliver(&webhook, &Message { firing: vec![finding], ..Message::default() }, &node, &Glossary::default())
        .await
        .map_err(Status::unavailable)?;
    Ok(respond::value(&json!({"message": format!("{} accepted a test message from {node}", webhook.origin())})))
}

fn admin() -> User {
    User { groups: vec![ADMINS.into()], ..User::anonymous() }
}

/// Posts a message. An error names only the URL's origin, since the rest is a credential.
async fn deliver(webhook: &Webhook, message: &Message, node: &str, glossary: &Glossary) -> Result<(), String> {
    post(webhook, message.payload(webhook.format, node, glossary))
        .await
        .map_err(|why| format!("{}: {why}", webhook.origin()))
}

async fn post(webhook: &Webhook, payload: Payload) -> Result<(), String> {
    let url = &webhook.url;
    let mut http = Client::new(MAX_BODY);
    if url.scheme() == "https" {
        http = http.with_tls(outbound::client_config(&webhook.ca)?);
    }
    let mut request = Request::post(webhook.origin() + &url[Position::BeforePath..Position::AfterQuery]);
    for (name, value) in
        payload.headers.into_iter().chain(webhook.authorization.clone().map(|it| ("Authorization", it)))
    {
        request = request.header(name, value);
    }
    let request = request.body(payload.body.into()).map_err(|error| error.to_string())?;
    match http.send(request, SEND_TIMEOUT).await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => {
            let reason = webhook.reason(response.body()).map(|reason| format!(": {reason}")).unwrap_or_default();
            Err(format!("the server responded with {}{reason}", response.status()))
        }
        Err(Error::TimedOut(limit)) => Err(format!("no response within {limit:?}")),
        Err(error) => Err(outbound::describe(&error)),
    }
}
