//! The cluster's account at an ACME server, and new orders under it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use instant_acme::{Account, CertificateIdentifier, HttpClient, Identifier, NewAccount, NewOrder, Order};

use skein_gateway::data;
use skein_object::kinds;

use crate::Error;
use crate::store::{Store, state_key};

use super::problems::{kind, with_fresh_nonce};

const UNKNOWN_ACCOUNT: &str = "accountDoesNotExist";

/// Creates an order with the cluster's account at the server. Registers an account first if there is none, or if the
/// server no longer knows it (RFC 8555, section 6.7), as after the reset of a private CA.
pub(super) async fn new_order(
    store: &Store,
    server: &str,
    client: impl HttpClient + Clone,
    names: &[String],
    replaces: Option<&str>,
) -> Result<Order, Error> {
    let _account = store.account.lock().await;
    let (key, name) = (state_key(&kinds::SECRET), blake3::hash(server.as_bytes()).to_string());
    let stored = store.handle.snapshot().get(&key).and_then(|it| serde_json::from_str(&data(&it.value(), &name)).ok());
    let builder = || Account::builder_with_http(Box::new(client.clone()));
    if let Some(credentials) = stored {
        match place(&builder().from_credentials(credentials).await?, names, replaces).await {
            Err(instant_acme::Error::Api(problem)) if kind(&problem) == UNKNOWN_ACCOUNT => {
                tracing::warn!(server, "the ACME server does not know the account; registering a new one");
            }
            order => return Ok(order?),
        }
    }
    let request = NewAccount { contact: &[], terms_of_service_agreed: true, only_return_existing: false };
    let (account, credentials) = with_fresh_nonce!(builder().create(&request, server.to_owned(), None))?;
    let credentials = STANDARD.encode(serde_json::to_vec(&credentials)?);
    store.edit(key, |secret| secret["data"][name] = credentials.into()).await?;
    Ok(place(&account, names, None).await?)
}

/// Creates an order, without `replaces` if the server lacks ARI, ignores the field or refuses its value.
async fn place(account: &Account, names: &[String], replaces: Option<&str>) -> Result<Order, instant_acme::Error> {
    let names: Vec<_> = names.iter().cloned().map(Identifier::Dns).collect();
    if let Some((authority, serial)) = replaces.and_then(|id| id.split_once('.')) {
        let id = CertificateIdentifier { authority_key_identifier: authority.into(), serial: serial.into() };
        let request = NewOrder::new(&names).replaces(id);
        match with_fresh_nonce!(account.new_order(&request)) {
            Err(instant_acme::Error::Api(problem)) if ["rateLimited", UNKNOWN_ACCOUNT].contains(&kind(&problem)) => {
                return Err(problem.into());
            }
            Err(error) => tracing::debug!(%error, "ordering without naming the replaced certificate"),
            order => return order,
        }
    }
    let request = NewOrder::new(&names);
    with_fresh_nonce!(account.new_order(&request))
}
