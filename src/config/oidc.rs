//! The `oidc-*` settings, which have the meaning of kube-apiserver's flags.

use skein_auth::trust::oidc::Provider;
use skein_auth::trust::service_account::ISSUER;

use super::{ConfigError, Settings};

fn invalid(setting: &'static str, value: &str, reason: &'static str) -> ConfigError {
    ConfigError::Invalid { setting, value: value.to_owned(), reason }
}

/// Returns a setting unless it is empty.
fn given(setting: Option<&String>) -> Option<String> {
    setting.filter(|text| !text.is_empty()).cloned()
}

impl Settings {
    /// Returns the OIDC issuer, if one is set.
    pub(super) fn oidc(&self) -> Result<Option<Provider>, ConfigError> {
        let Some((issuer_url, client_id)) = self.oidc_client()? else { return Ok(None) };
        let username_claim = given(self.oidc_username_claim.as_ref()).unwrap_or_else(|| "sub".into());
        let username_prefix = match given(self.oidc_username_prefix.as_ref()) {
            None if username_claim != "email" => format!("{issuer_url}#"),
            prefix => prefix.filter(|prefix| prefix != "-").unwrap_or_default(),
        };
        let required = self.oidc_required_claim.iter().flatten().map(|text| {
            let pair = text.split_once('=').filter(|(claim, _)| !claim.trim().is_empty());
            let (claim, value) = pair.ok_or_else(|| invalid("oidc-required-claim", text, "expected CLAIM=VALUE"))?;
            Ok((claim.trim().to_owned(), value.trim().to_owned()))
        });
        let names = self.oidc_signing_algs.clone().filter(|names| !names.is_empty());
        let names = names.unwrap_or_else(|| vec!["RS256".into()]);
        let algorithms = names.iter().map(|name| name.parse().map_err(|why| invalid("oidc-signing-algs", name, why)));
        Ok(Some(Provider {
            issuer_url,
            client_id,
            username_claim,
            username_prefix,
            groups_claim: given(self.oidc_groups_claim.as_ref()),
            groups_prefix: self.oidc_groups_prefix.clone().unwrap_or_default(),
            required_claims: required.collect::<Result<_, _>>()?,
            algorithms: algorithms.collect::<Result<_, _>>()?,
        }))
    }

    /// Returns the issuer's URL and the client ID, which are set together.
    fn oidc_client(&self) -> Result<Option<(String, String)>, ConfigError> {
        // The service runs in a different directory than `agent install`.
        if let Some(path) = self.oidc_ca_file.as_ref().filter(|path| !path.is_absolute()) {
            return Err(invalid("oidc-ca-file", &path.to_string_lossy(), "expected an absolute path"));
        }
        let is_plain = |url: url::Url| {
            url.scheme() == "https" && url.username().is_empty() && url.query().is_none() && url.fragment().is_none()
        };
        match (given(self.oidc_issuer_url.as_ref()), given(self.oidc_client_id.as_ref())) {
            (None, None) => Ok(None),
            (None, Some(id)) => Err(invalid("oidc-client-id", &id, "oidc-issuer-url must be set too")),
            (Some(url), _) if !url::Url::parse(&url).is_ok_and(is_plain) => {
                Err(invalid("oidc-issuer-url", &url, "expected an https:// URL without a user, query or fragment"))
            }
            (Some(url), _) if url == ISSUER => {
                Err(invalid("oidc-issuer-url", &url, "this is the issuer of service account tokens"))
            }
            (Some(url), None) => Err(invalid("oidc-issuer-url", &url, "oidc-client-id must be set too")),
            (Some(url), Some(id)) => Ok(Some((url, id))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: &str = "oidc-issuer-url: https://id.example\noidc-client-id: 1234\n";

    fn provider(yaml: &str) -> Result<Option<Provider>, String> {
        serde_yaml_ng::from_str::<Settings>(yaml).unwrap().oidc().map_err(|error| error.to_string())
    }

    #[test]
    fn user_names_get_upstreams_prefix() {
        assert_eq!(provider("{}"), Ok(None));
        for (more, prefix) in [
            ("", "https://id.example#"),
            ("oidc-username-claim: email", ""),
            ("oidc-username-prefix: '-'", ""),
            ("oidc-username-claim: email\noidc-username-prefix: 'oidc:'", "oidc:"),
        ] {
            let provider = provider(&format!("{CLIENT}{more}")).unwrap().unwrap();
            assert_eq!((provider.username_prefix.as_str(), provider.client_id.as_str()), (prefix, "1234"), "{more}");
        }
    }

    #[test]
    fn bad_values_are_named() {
        for (yaml, expected) in [
            ("oidc-issuer-url: http://id.example".to_owned(), "expected an https:// URL"),
            ("oidc-issuer-url: https://id.example".to_owned(), "oidc-client-id must be set"),
            ("oidc-client-id: a".to_owned(), "oidc-issuer-url must be set"),
            (format!("{CLIENT}oidc-signing-algs: RS256,HS256"), "oidc-signing-algs \"HS256\""),
            (format!("{CLIENT}oidc-required-claim: [hd]"), "expected CLAIM=VALUE"),
            (format!("{CLIENT}oidc-ca-file: ca.pem"), "an absolute path"),
        ] {
            assert!(provider(&yaml).unwrap_err().contains(expected), "{yaml}");
        }
    }
}
