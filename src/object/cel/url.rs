//! URL parsing that accepts what Go's `net/url` accepts, with its error messages.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The bytes that Go escapes in a path.
const ESCAPED_IN_PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// A parsed URL. Its parts are not decoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Url {
    /// The scheme, such as `https`; empty for a bare path.
    pub scheme: String,
    /// The user information, without the `@`.
    pub user: Option<String>,
    /// The host with its port.
    pub host: String,
    /// The path.
    pub path: String,
    /// The query string, without the `?`.
    pub query: String,
    /// The fragment, without the `#`.
    pub fragment: String,
}

impl Url {
    /// Parses an absolute URL or an absolute path, as `url.ParseRequestURI` does.
    ///
    /// # Errors
    /// Go's message.
    pub fn absolute(text: &str) -> Result<Self, String> {
        Self::parts(text, true).map_err(|why| format!("parse {text:?}: {why}"))?;
        Self::parse(text)
    }

    /// Parses a URL that may be relative, as `url.Parse` does.
    ///
    /// # Errors
    /// Go's message.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
        let url = Self::parts(rest, false).map_err(|why| format!("parse {rest:?}: {why}"))?;
        check_escapes(fragment).map_err(|why| format!("parse {text:?}: {why}"))?;
        Ok(Self { fragment: fragment.to_owned(), ..url })
    }

    fn parts(text: &str, is_request: bool) -> Result<Self, String> {
        if text.contains(|c: char| c.is_ascii_control()) {
            return Err("net/url: invalid control character in URL".into());
        }
        if text.is_empty() && is_request {
            return Err("empty url".into());
        }
        let (scheme, rest) = split_scheme(text)?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let mut url = Self { scheme: scheme.to_ascii_lowercase(), query: query.to_owned(), ..Self::default() };
        match rest.strip_prefix("//") {
            Some(after) if !scheme.is_empty() || !(is_request || after.starts_with('/')) => {
                let (authority, path) = after.split_at(after.find('/').unwrap_or(after.len()));
                let (user, host) = authority.rsplit_once('@').map_or((None, authority), |(u, host)| (Some(u), host));
                (url.user, url.host, url.path) = (user.map(str::to_owned), host.to_owned(), path.to_owned());
                check_host(host)?;
            }
            _ if rest.starts_with('/') || text == "*" => rest.clone_into(&mut url.path),
            // An opaque URL, such as `mailto:a@b`.
            _ if !scheme.is_empty() => {}
            _ if is_request => return Err("invalid URI for request".into()),
            _ if rest.split('/').next().is_some_and(|first| first.contains(':')) => {
                return Err("first path segment in URL cannot contain colon".into());
            }
            _ => rest.clone_into(&mut url.path),
        }
        check_escapes(&url.path).map(|()| url)
    }

    /// Returns the host without its port and without IPv6 brackets.
    pub fn hostname(&self) -> &str {
        let port = self.port();
        let name = if port.is_empty() { &*self.host } else { &self.host[..self.host.len() - port.len() - 1] };
        name.trim_end_matches(':').trim_matches(['[', ']'])
    }

    /// Returns the port, or an empty string if there is none.
    pub fn port(&self) -> &str {
        port_of(&self.host)
    }

    /// Returns the path as it is written if that is a valid encoding, and otherwise encodes it.
    pub fn escaped_path(&self) -> Cow<'_, str> {
        if self.path.chars().all(|c| c.is_ascii_alphanumeric() || "-_.~$&+,/:;=@!'()*[]%".contains(c)) {
            return Cow::Borrowed(&self.path);
        }
        utf8_percent_encode(&percent_decode_str(&self.path).decode_utf8_lossy(), ESCAPED_IN_PATH).to_string().into()
    }

    /// Iterates over the decoded names and values of the query. Malformed pairs are skipped.
    pub fn query_pairs(&self) -> impl Iterator<Item = (String, String)> {
        let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
        let is_valid = |pair: &&str| !pair.is_empty() && !pair.contains(';') && check_escapes(pair).is_ok();
        let pairs = self.query.split('&').filter(is_valid).map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.map(move |(name, value)| (decode(name), decode(value)))
    }
}

fn split_scheme(text: &str) -> Result<(&str, &str), String> {
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    };
    match text.split_once(':') {
        Some(("", _)) => Err("missing protocol scheme".into()),
        Some((scheme, rest)) if is_scheme(scheme) => Ok((scheme, rest)),
        _ => Ok(("", text)),
    }
}

fn port_of(host: &str) -> &str {
    let after = host.rfind(']').map_or(0, |at| at + 1);
    host[after..].rsplit_once(':').map_or("", |(_, port)| port)
}

fn check_host(host: &str) -> Result<(), String> {
    if host.starts_with('[') && !host.contains(']') {
        return Err("missing ']' in host".into());
    }
    let port = port_of(host);
    if !port.bytes().all(|b| b.is_ascii_digit()) {
        return Err(format!("invalid port \":{port}\" after host"));
    }
    match host.chars().find(|c| " #/?@\\^`{|}".contains(*c)) {
        Some(bad) => Err(format!("invalid character {:?} in host name", bad.to_string())),
        None => check_escapes(host),
    }
}

fn check_escapes(text: &str) -> Result<(), String> {
    let is_escape = |at: usize| text.get(at + 1..at + 3).is_some_and(|hex| hex.bytes().all(|b| b.is_ascii_hexdigit()));
    match text.match_indices('%').find(|(at, _)| !is_escape(*at)) {
        Some((at, _)) => Err(format!("invalid URL escape {:?}", text[at..].chars().take(3).collect::<String>())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_into_components() {
        let url = Url::absolute("https://me@example.com:80/a b?c=d+%21#e").unwrap();
        assert_eq!(
            (&*url.scheme, &*url.host, url.hostname(), url.port()),
            ("https", "example.com:80", "example.com", "80")
        );
        assert_eq!((&*url.escaped_path(), url.user.as_deref(), &*url.fragment), ("/a%20b", Some("me"), "e"));
        assert_eq!(url.query_pairs().collect::<Vec<_>>(), [("c".into(), "d !".into())]);
        let url = Url::absolute("https://[::1]:80/").unwrap();
        assert_eq!((url.hostname(), url.port()), ("::1", "80"));
        assert_eq!(Url::absolute("https://[::1]").unwrap().hostname(), "::1");
        for bad in ["", "example.com", "https://a b", "1:/x", "http://a:b/", "/%zz"] {
            assert!(Url::absolute(bad).is_err(), "{bad}");
        }
    }
}
