//! Dynamic DNS updates (RFC 2136), signed with TSIG (RFC 8945).

use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::{TsigAlgorithm, TsigError};
use hickory_proto::rr::{Name, RData, Record, RecordType, TSigner};

use skein_base::time::Wall;
use skein_gateway::certificates::{Tsig, TxtRecord};

use super::api::{ApiError, Edit};
use super::wire;

const TTL_SECONDS: u32 = 60;
/// The clock skew that a signature allows, as RFC 8945 recommends.
const FUDGE_SECONDS: u16 = 300;
const UPDATE_TIMEOUT: Duration = Duration::from_secs(7);

pub(super) async fn edit(server: &str, key: &Tsig, edit: Edit, record: &TxtRecord, now: Wall) -> Result<(), ApiError> {
    let name = wire::name(&record.name).ok_or_else(|| ApiError::definite("it is not a valid DNS name"))?;
    let (server, zone) = find_zone(server, &name).await?;
    let records = Record::from_rdata(name, TTL_SECONDS, RData::TXT(TXT::new(vec![record.value.clone()]))).into();
    let mut update = match edit {
        Edit::Add => update_message::append(records, zone, false, false),
        Edit::Remove => update_message::delete_by_rdata(records, zone, false),
    };
    let verifier = update.finalize(&signer(key)?, (now.millis() / 1_000).unsigned_abs()).map_err(ApiError::definite)?;
    let (answer, bytes) = wire::exchange(server, &update, UPDATE_TIMEOUT).await.map_err(|error| silent(&error))?;
    if answer.metadata.response_code != ResponseCode::NoError {
        return Err(ApiError::definite(format_args!("the DNS server refused the update: {}", refusal(&answer))));
    }
    match verifier.map(|mut verifier| verifier.verify(&bytes)) {
        Some(Ok(_)) => Ok(()),
        _ => Err(ApiError::uncertain("the DNS server's answer is not signed with the TSIG key")),
    }
}

/// Returns an address of `server` that answers, and its zone that contains `name`.
async fn find_zone(server: &str, name: &Name) -> Result<(SocketAddr, Name), ApiError> {
    let mut error = ApiError::definite("the DNS server's name does not resolve");
    for address in addresses(server).await {
        match zone_at(address, name).await {
            Ok(Some(zone)) => return Ok((address, zone)),
            Ok(None) => return Err(ApiError::definite("the DNS server has no zone for it")),
            Err(cause) => error = silent(&cause),
        }
    }
    Err(error)
}

/// Resolves a server given as `host:port`.
pub(super) async fn addresses(server: &str) -> Vec<SocketAddr> {
    tokio::net::lookup_host(server).await.map(|found| found.take(4).collect()).unwrap_or_default()
}

async fn zone_at(server: SocketAddr, name: &Name) -> std::io::Result<Option<Name>> {
    for ancestor in wire::ancestors(name) {
        let answer = wire::query(server, &ancestor, RecordType::SOA, false).await?;
        // Behind a CNAME, the answer may be about another zone.
        let is_own = |it: &&Record| it.record_type() == RecordType::SOA && it.name.zone_of(name);
        if let Some(soa) = answer.answers.iter().chain(&answer.authorities).find(is_own) {
            return Ok(Some(soa.name.clone()));
        }
    }
    Ok(None)
}

fn signer(key: &Tsig) -> Result<TSigner, ApiError> {
    let algorithm = match &*key.algorithm {
        "hmac-sha384" => TsigAlgorithm::HmacSha384,
        "hmac-sha512" => TsigAlgorithm::HmacSha512,
        _ => TsigAlgorithm::HmacSha256,
    };
    let signer = wire::name(&key.name).map(|name| TSigner::new(key.secret.clone(), algorithm, name, FUDGE_SECONDS));
    signer.and_then(Result::ok).ok_or_else(|| ApiError::definite("the key tsig-key-name must be a DNS name"))
}

fn silent(error: &std::io::Error) -> ApiError {
    ApiError::uncertain(format_args!("the DNS server does not answer: {error}"))
}

fn refusal(answer: &Message) -> String {
    match (answer.signature().and_then(|it| it.data.error), answer.metadata.response_code) {
        (Some(TsigError::BadSig), _) => "BADSIG; check tsig-secret".into(),
        (Some(TsigError::BadKey), _) => "BADKEY; check tsig-key-name and tsig-algorithm".into(),
        (Some(TsigError::BadTime), _) => "BADTIME; its clock and the leader's differ by minutes".into(),
        (_, ResponseCode::Refused) => "REFUSED; allow the key to update TXT records in the zone".into(),
        (_, ResponseCode::NotAuth) => "NOTAUTH; it must be the zone's primary and allow the key".into(),
        (_, code) => code.to_string(),
    }
}
