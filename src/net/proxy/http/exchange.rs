//! One request, from its head to its answer's.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;

use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue, UPGRADE};
use hyper::upgrade::OnUpgrade;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;

use skein_routing::http::{CHALLENGE_PATH, draw, plain};

use crate::proxy::shared::lock;

use super::bodies::{Answer, Question};
use super::connection::Connection;
use super::filters::{self, Passage};
use super::log::Visit;
use super::{headers, upstream};

pub(super) async fn answer(connection: Arc<Connection>, request: Request<Incoming>) -> Response<Answer> {
    let (mut visit, version) = (Visit::begin(connection, &request), request.version());
    let is_grpc =
        request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    let outcome = route(&mut visit, request).await;
    visit.status = outcome.as_ref().map_or_else(|status| *status, |answer| answer.status().as_u16());
    let is_last = matches!(outcome, Err(400)) || visit.status != 101 && visit.connection.shared.stopping.is_cancelled();
    let mut answer = outcome.unwrap_or_else(|status| refusal(status, is_grpc));
    if is_last && version != Version::HTTP_2 {
        answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    (*answer.version_mut(), answer.body_mut().visit) = (Version::HTTP_11, Some(visit));
    answer
}

/// Fails with the status of an answer that is the gateway's own.
async fn route(visit: &mut Visit, request: Request<Incoming>) -> Result<Response<Answer>, u16> {
    let ((mut head, body), connection) = (request.into_parts(), Arc::clone(&visit.connection));
    visit.host = headers::receive(&mut head, &connection)?;
    let web = Arc::clone(&connection.shared.access.watched.borrow().web);
    let host = headers::host_name(visit.host.to_str().unwrap_or_default());
    let path = plain(visit.uri.path()).ok_or(400_u16)?;
    if let (Some(token), Some(proof)) = (path.strip_prefix(CHALLENGE_PATH), web.challenges.get(&*host))
        && proof.split('.').next() == Some(token)
    {
        return Ok(Answer::own(200, proof.clone()));
    }
    let choice = web.entrance(connection.listen).ok_or(404_u16)?.choose(
        connection.greeted.as_deref(),
        &host,
        &path,
        &headers::RequestHead(&head),
    )?;
    let rule = &web.rules[choice.rule];
    visit.route.clone_from(&rule.source);
    let share = draw(&rule.shares, if rule.shares.len() > 1 { rand::random() } else { 0 });
    let steps = [&rule.filters[..], share.map_or(&[], |share| &share.filters)];
    let upgrade = head.extensions.remove::<OnUpgrade>().filter(|_| head.headers.contains_key(UPGRADE));
    let mut passage = Passage { visit, choice, host: &host, path: &path, head, body: Question::of(body), origin: None };
    let own =
        if steps.iter().all(|filters| filters.is_empty()) { None } else { Box::pin(passage.through(steps)).await? };
    let Passage { head, body, origin, .. } = passage;
    let mut answer = match own {
        Some(answer) => answer,
        None => {
            let to = share.ok_or(500_u16)?.to.as_ref().map_err(|status| *status)?;
            let answer = upstream::ask(&connection, to, rule, head, body).await;
            answer
                .inspect_err(|error| {
                    connection.shared.gateway.refusals.record(&rule.source, error);
                    visit.error = Some(error.to_string());
                })
                .map_err(|error| upstream::status(&error, rule))?
        }
    };
    visit.pod = answer.body().backend.as_ref().map(|backend| backend.line.address);
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
        *lock(&connection.upgraded) = Some(join(upgrade.ok_or(502_u16)?, &mut answer).boxed());
    } else {
        headers::strip(answer.headers_mut());
    }
    filters::back(steps, origin.as_ref(), answer.headers_mut());
    Ok(answer)
}

/// Copies between client and backend once both have left HTTP.
fn join(client: OnUpgrade, answer: &mut Response<Answer>) -> impl Future<Output = io::Result<()>> + use<> {
    let (backend, mut server) = (answer.body_mut().backend.take(), hyper::upgrade::on(answer));
    async move {
        let mut backend = backend.ok_or(io::ErrorKind::InvalidData)?;
        let server = poll_fn(|cx| backend.line.with(cx, |cx| server.poll_unpin(cx)));
        let (client, server) = tokio::try_join!(client, server).map_err(io::Error::other)?;
        tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(server)).await.map(drop)
    }
}

fn refusal(status: u16, is_grpc: bool) -> Response<Answer> {
    // gRPC makes the right code of the others by itself. 14 is UNAVAILABLE, 4 DEADLINE_EXCEEDED.
    if is_grpc && status >= 500 {
        let mut answer = Answer::own(200, "");
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        answer.headers_mut().insert("grpc-status", if status == 504 { 4 } else { 14 }.into());
        return answer;
    }
    let mut answer = Answer::own(status, format!("{}\n", StatusCode::from_u16(status).unwrap_or_default()));
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    answer
}
