//! The authorizations of an order, addressed by their position, each with its own result.

use std::time::{Duration, Instant};

use instant_acme::{AuthorizationHandle, AuthorizationStatus, ChallengeStatus, ChallengeType, Error, Order};

use super::problems::{describe, kind, with_fresh_nonce};

/// Time for the server to validate all challenges that were submitted together.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(90);
const FIRST_POLL_DELAY: Duration = Duration::from_millis(250);
const MAX_POLL_DELAY: Duration = Duration::from_secs(4);

/// A challenge that has yet to be met.
pub(super) struct Challenge {
    pub index: usize,
    /// The ordered name, with its wildcard label.
    pub name: String,
    pub kind: ChallengeType,
    /// The key authorization, or for DNS-01 its digest. `None` if the server does not offer this type.
    pub answer: Option<String>,
}

/// Lists a challenge for each authorization that is not valid yet, of the type that `choose` gives for its name.
pub(super) async fn pending(
    order: &mut Order,
    choose: &(dyn Fn(&str) -> ChallengeType + Sync),
) -> Result<Vec<Challenge>, Error> {
    let mut found = Vec::new();
    for index in 0..order.state().authorizations.len() {
        found.extend(with_fresh_nonce!(read(order, index, choose))?);
    }
    Ok(found)
}

/// Deactivates the authorizations that were validated by DNS-01 for a name that `may_use_dns` denies (RFC 8555, section
/// 7.5.2). Returns those names, each with whether the server has complied.
pub(super) async fn deactivate_foreign(
    order: &mut Order,
    may_use_dns: &(dyn Fn(&str) -> bool + Sync),
) -> Result<Vec<(String, bool)>, Error> {
    let mut found = Vec::new();
    for index in 0..order.state().authorizations.len() {
        if let Some(name) = with_fresh_nonce!(proved_by_dns(order, index))?.filter(|name| !may_use_dns(name)) {
            found.push((name, with_fresh_nonce!(deactivate(order, index)).is_ok()));
        }
    }
    Ok(found)
}

/// Asks the server to validate `challenges` and waits for it. Returns the reason for each that has failed.
pub(super) async fn validate<'a>(
    order: &mut Order,
    challenges: Vec<&'a Challenge>,
) -> Result<Vec<(&'a Challenge, String)>, Error> {
    let (mut waiting, mut refused) = (Vec::new(), Vec::new());
    for challenge in challenges {
        match with_fresh_nonce!(submit(order, challenge)) {
            Ok(()) => waiting.push(challenge),
            Err(Error::Api(problem)) if !matches!(kind(&problem), "rateLimited" | "serverInternal" | "badNonce") => {
                refused.push((challenge, describe(&problem)));
            }
            Err(error) => return Err(error),
        }
    }
    let (started, mut delay) = (Instant::now(), FIRST_POLL_DELAY);
    while !waiting.is_empty() && started.elapsed() < VALIDATION_TIMEOUT {
        tokio::time::sleep(delay).await;
        delay = MAX_POLL_DELAY.min(delay * 2);
        for challenge in std::mem::take(&mut waiting) {
            match with_fresh_nonce!(result(order, challenge))? {
                Some(result) => refused.extend(result.err().map(|why| (challenge, why))),
                None => waiting.push(challenge),
            }
        }
    }
    let late = format!("the server did not validate it within {} s", VALIDATION_TIMEOUT.as_secs());
    refused.extend(waiting.into_iter().map(|challenge| (challenge, late.clone())));
    Ok(refused)
}

/// Binds `$name` to the authorization at `$index`. Those before it are cached, and cost no request.
macro_rules! select {
    ($name:ident = $order:ident[$index:expr]) => {
        let mut all = $order.authorizations();
        for _ in 0..$index {
            all.next().await.transpose()?;
        }
        let mut $name: AuthorizationHandle<'_> = all.next().await.ok_or(Error::Str("an authorization"))??;
    };
}

async fn read(
    order: &mut Order,
    index: usize,
    choose: &(dyn Fn(&str) -> ChallengeType + Sync),
) -> Result<Option<Challenge>, Error> {
    select!(authorization = order[index]);
    if authorization.status == AuthorizationStatus::Valid {
        return Ok(None);
    }
    let name = authorization.identifier().to_string().to_ascii_lowercase();
    let kind = choose(&name);
    let answer = authorization.challenge(kind.clone()).map(|challenge| match kind {
        ChallengeType::Dns01 => challenge.key_authorization().dns_value(),
        _ => challenge.key_authorization().as_str().to_owned(),
    });
    Ok(Some(Challenge { index, name, kind, answer }))
}

/// Returns the name of an authorization that is valid by a DNS-01 challenge.
async fn proved_by_dns(order: &mut Order, index: usize) -> Result<Option<String>, Error> {
    select!(authorization = order[index]);
    let (name, status) = (authorization.identifier().to_string().to_ascii_lowercase(), authorization.status);
    let by_dns = authorization.challenge(ChallengeType::Dns01).is_some_and(|it| it.status == ChallengeStatus::Valid);
    Ok((status == AuthorizationStatus::Valid && by_dns).then_some(name))
}

async fn deactivate(order: &mut Order, index: usize) -> Result<(), Error> {
    select!(authorization = order[index]);
    authorization.deactivate().await.map(drop)
}

async fn submit(order: &mut Order, challenge: &Challenge) -> Result<(), Error> {
    select!(authorization = order[challenge.index]);
    match authorization.challenge(challenge.kind.clone()) {
        Some(mut handle) if handle.status == ChallengeStatus::Pending => handle.set_ready().await,
        _ => Ok(()),
    }
}

/// Returns the result of a validation, or `None` while it is under way.
async fn result(order: &mut Order, challenge: &Challenge) -> Result<Option<Result<(), String>>, Error> {
    select!(authorization = order[challenge.index]);
    let state = authorization.refresh().await?;
    // Some servers keep an authorization pending after a failure, to try again by themselves.
    let problem = state.challenges.iter().find_map(|it| it.error.as_ref()).map(describe);
    Ok(match state.status {
        AuthorizationStatus::Valid => Some(Ok(())),
        AuthorizationStatus::Pending => problem.map(Err),
        _ => Some(Err(problem.unwrap_or_else(|| "the server gave no reason".into()))),
    })
}
