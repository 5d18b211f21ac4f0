//! URL parsing for the CEL URL library. Accepts what Go's `url.ParseRequestURI` accepts.

/// A parsed URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// The scheme, such as `https`; empty for a bare path.
    pub scheme: String,
    /// The host with its port.
    pub host: String,
    /// The path.
    pub path: String,
    /// The query string, without the `?`.
    pub query: String,
}

impl Url {
    /// Parses an absolute URL or an absolute path.
    pub fn of(text: &str) -> Option<Self> {
        if text.is_empty() || text.contains(|c: char| c.is_control() || c == ' ') {
            return None;
        }
        let (rest, query) = text.split_once('?').unwrap_or((text, ""));
        let url = |scheme: &str, host: &str, path: &str| Self {
            scheme: scheme.to_ascii_lowercase(),
            host: host.to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
        };
        if rest.starts_with('/') {
            return Some(url("", "", rest));
        }
        let (scheme, after) = rest.split_once(':')?;
        if !scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            || scheme.contains(|c: char| !c.is_ascii_alphanumeric() && !"+-.".contains(c))
        {
            return None;
        }
        let Some(after) = after.strip_prefix("//") else {
            return after.starts_with('/').then(|| url(scheme, "", after));
        };
        let (authority, path) = after.split_at(after.find('/').unwrap_or(after.len()));
        let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
        let found = url(scheme, host, path);
        found.port().bytes().all(|b| b.is_ascii_digit()).then_some(found)
    }

    /// Returns the host without its port and without IPv6 brackets.
    pub fn hostname(&self) -> &str {
        let port = self.port();
        let name = if port.is_empty() { &*self.host } else { &self.host[..self.host.len() - port.len() - 1] };
        name.trim_end_matches(':').trim_matches(['[', ']'])
    }

    /// Returns the port, or an empty string if there is none.
    pub fn port(&self) -> &str {
        let after = self.host.rfind(']').map_or(0, |at| at + 1);
        self.host[after..].rsplit_once(':').map_or("", |(_, port)| port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_into_components() {
        let url = Url::of("https://me@example.com:80/a/b?c=d").unwrap();
        assert_eq!(
            (&*url.scheme, &*url.host, url.hostname(), url.port()),
            ("https", "example.com:80", "example.com", "80")
        );
        assert_eq!((&*url.path, &*url.query), ("/a/b", "c=d"));
        let url = Url::of("https://[::1]:80/").unwrap();
        assert_eq!((url.hostname(), url.port()), ("::1", "80"));
        assert_eq!(Url::of("https://[::1]").unwrap().hostname(), "::1");
        for bad in ["", "example.com", "https://a b", "1:/x", "http://a:b/", "mailto:x"] {
            assert_eq!(Url::of(bad), None, "{bad}");
        }
    }
}
