//! Links to the addresses that routes publish. Their parts come from users, so a link is built only from checked ones.

use maud::{Markup, Render, html};

use super::parts::shorten;

/// An address at which something is published.
pub struct Address<'a> {
    /// `http` or `https`. Any other is shown but not linked.
    pub scheme: &'a str,
    /// A host name, a wildcard or an IP address. Empty for any host.
    pub host: &'a str,
    /// The port.
    pub port: u64,
    /// A path, a regular expression, or nothing.
    pub path: &'a str,
}

impl Address<'_> {
    fn origin(&self) -> String {
        let is_default = matches!((self.scheme, self.port), ("http", 80) | ("https", 443));
        let port = if is_default { String::new() } else { format!(":{}", self.port) };
        match self.host {
            "" => format!("{}://*{port}", self.scheme),
            host if host.parse::<std::net::Ipv6Addr>().is_ok() => format!("{}://[{host}]{port}", self.scheme),
            host => format!("{}://{host}{port}", self.scheme),
        }
    }

    /// Returns the URL, if a browser can open it. A path that is a pattern is left out.
    fn url(&self) -> Option<String> {
        let only = |text: &str, more: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || more.contains(c));
        let is_host = !self.host.is_empty() && only(self.host, ".-") || self.host.parse::<std::net::IpAddr>().is_ok();
        let path = if self.path.starts_with('/') && only(self.path, "/-._~%") { self.path } else { "/" };
        (is_host && matches!(self.scheme, "http" | "https")).then(|| self.origin() + path)
    }
}

impl Render for Address<'_> {
    fn render(&self) -> Markup {
        let text = shorten(&(self.origin() + if self.path == "/" { "" } else { self.path }));
        html! {
            @if let Some(url) = self.url() { a.external href=(url) target="_blank" rel="noreferrer" { (text) } }
            @else { span { (text) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(scheme: &str, host: &str, port: u64, path: &str) -> Option<String> {
        Address { scheme, host, port, path }.url()
    }

    #[test]
    fn plain_addresses_are_linked() {
        assert_eq!(url("https", "shop.example", 443, "/cart").unwrap(), "https://shop.example/cart");
        assert_eq!(url("http", "fd00::1", 8080, "").unwrap(), "http://[fd00::1]:8080/");
    }

    #[test]
    fn nothing_can_change_a_links_scheme_or_host() {
        assert_eq!(url("javascript", "a", 80, ""), None);
        assert_eq!(url("http", "*.example", 80, ""), None);
        assert_eq!(url("http", "a@b.example", 80, ""), None);
        assert_eq!(url("http", "", 80, "/b.example"), None);
        assert_eq!(url("http", "a.example", 80, "@b.example").unwrap(), "http://a.example/");
        assert_eq!(url("http", "a.example", 80, "/api(/|$)(.*)").unwrap(), "http://a.example/");
    }
}
