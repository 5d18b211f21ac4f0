//! Image references, `[REGISTRY/]PATH[:TAG][@DIGEST]`, in the grammar of `distribution/reference`.

use std::net::Ipv6Addr;

/// The default registry.
pub const HUB: &str = "docker.io";
/// The other names of the default registry.
const HUB_ALIASES: [&str; 2] = ["index.docker.io", "registry-1.docker.io"];
/// Maximum length of a repository without its registry.
pub const MAX_PATH_BYTES: usize = 255;
const MAX_TAG_BYTES: usize = 128;

/// The parts of an image reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference<'a> {
    /// The registry and the path, as written.
    pub repository: &'a str,
    /// The tag, which is `latest` by default. A reference with only a digest has none.
    pub tag: Option<&'a str>,
    /// The digest.
    pub digest: Option<&'a str>,
}

impl<'a> Reference<'a> {
    /// Splits a reference, without validating it.
    pub fn parse(image: &'a str) -> Self {
        let (named, digest) = image.split_once('@').map_or((image, None), |(named, digest)| (named, Some(digest)));
        // A colon after the last slash begins a tag; one before it, a port.
        match named.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')) {
            Some((repository, tag)) => Self { repository, tag: Some(tag), digest },
            None => Self { repository: named, tag: digest.is_none().then_some("latest"), digest },
        }
    }

    /// Returns whether every part is well-formed.
    pub fn is_valid(&self) -> bool {
        let on_registry = self.repository.split_once('/').filter(|(first, _)| is_host(first) && is_registry(first));
        let path = on_registry.map_or(self.repository, |(_, path)| path);
        path.len() <= MAX_PATH_BYTES
            && is_path(path)
            && self.tag.is_none_or(is_tag)
            && self.digest.is_none_or(is_digest)
    }

    /// Returns the repository without its registry.
    pub fn path(&self) -> &'a str {
        split_registry(self.repository).1
    }

    /// Returns the spelling that Docker shows: a [`familiar`] repository with the digest, or else the tag.
    pub fn canonical(&self) -> String {
        let repository = familiar(self.repository);
        match self.digest {
            Some(digest) => format!("{repository}@{digest}"),
            None => format!("{repository}:{}", self.tag.unwrap_or("latest")),
        }
    }
}

impl std::fmt::Display for Reference<'_> {
    /// Writes the reference as it was given, but with its default tag.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.repository)?;
        self.tag.map_or(Ok(()), |tag| write!(f, ":{tag}"))?;
        self.digest.map_or(Ok(()), |digest| write!(f, "@{digest}"))
    }
}

/// Strips the default registry and its namespace `library` from a reference or a repository, as Docker does.
pub fn familiar(image: &str) -> &str {
    let image = ["docker.io/", "index.docker.io/"].iter().find_map(|hub| image.strip_prefix(hub)).unwrap_or(image);
    image.strip_prefix("library/").filter(|rest| !rest.contains('/')).unwrap_or(image)
}

/// Adds the default registry and its namespace `library` to a reference or a repository: the reverse of [`familiar`].
pub fn qualified(image: &str) -> String {
    match familiar(image) {
        short if !short.contains('/') => format!("{HUB}/library/{short}"),
        _ if image.split_once('/').is_some_and(|(first, _)| is_host(first)) => image.into(),
        short => format!("{HUB}/{short}"),
    }
}

/// Splits a reference or a repository into the [usual name](canonical_registry) of its registry and the rest.
pub fn split_registry(image: &str) -> (&str, &str) {
    let (registry, rest) = image.split_once('/').filter(|(first, _)| is_host(first)).unwrap_or((HUB, image));
    (canonical_registry(registry), rest)
}

/// Returns the usual name of a registry.
pub fn canonical_registry(registry: &str) -> &str {
    if HUB_ALIASES.contains(&registry) { HUB } else { registry }
}

/// Returns whether every component of `path` is lower-case letters and digits, with `.`, `_`, `__` or any number of `-`
/// between them. The default of `imagePullPolicy` depends on this and on [`Reference::parse`], so neither may change.
pub fn is_path(path: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |gap: &str| matches!(gap, "." | "_" | "__") || gap.bytes().all(|byte| byte == b'-');
    path.split('/')
        .all(|part| part.starts_with(is_plain) && part.ends_with(is_plain) && part.split(is_plain).all(is_separator))
}

/// Returns whether the part before the first slash is meant as a registry.
fn is_host(first: &str) -> bool {
    first == "localhost" || first.contains(['.', ':']) || first.contains(char::is_uppercase)
}

/// Returns whether `registry` is a host name or a bracketed IPv6 address, with an optional port.
fn is_registry(registry: &str) -> bool {
    let (host, port) = registry.rsplit_once(':').filter(|_| !registry.ends_with(']')).unwrap_or((registry, "0"));
    let is_label = |label: &str| {
        label.starts_with(|c| c != '-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let address = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    address.map_or_else(|| host.split('.').all(is_label), |address| address.parse::<Ipv6Addr>().is_ok())
        && !port.is_empty()
        && port.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_tag(tag: &str) -> bool {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    tag.len() <= MAX_TAG_BYTES && tag.starts_with(is_word) && tag.chars().all(|c| is_word(c) || c == '.' || c == '-')
}

fn is_digest(digest: &str) -> bool {
    digest.split_once(':').is_some_and(|(algorithm, hex)| {
        !algorithm.contains('/') && is_path(algorithm) && hex.len() >= 32 && hex.bytes().all(|b| b.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_split_and_have_one_spelling() {
        for (image, repository, tag, digest, canonical) in [
            ("nginx", "nginx", Some("latest"), None, "nginx:latest"),
            ("docker.io/library/nginx:1", "docker.io/library/nginx", Some("1"), None, "nginx:1"),
            ("index.docker.io/a/b", "index.docker.io/a/b", Some("latest"), None, "a/b:latest"),
            ("library/a/b", "library/a/b", Some("latest"), None, "library/a/b:latest"),
            ("r:5000/a", "r:5000/a", Some("latest"), None, "r:5000/a:latest"),
            ("r:5000/a:1@sha256:f", "r:5000/a", Some("1"), Some("sha256:f"), "r:5000/a@sha256:f"),
            ("library/a@sha256:f", "library/a", None, Some("sha256:f"), "a@sha256:f"),
            ("a:", "a", Some(""), None, "a:"),
        ] {
            let reference = Reference::parse(image);
            assert_eq!(reference, Reference { repository, tag, digest });
            assert_eq!(reference.canonical(), canonical);
            assert_eq!(reference.to_string().trim_end_matches(":latest"), image);
        }
    }

    #[test]
    fn registry_is_a_first_component_that_looks_like_a_host() {
        for (image, expected) in [
            ("nginx:1", (HUB, "nginx:1")),
            ("team/app", (HUB, "team/app")),
            ("r.example:1", (HUB, "r.example:1")),
            ("registry-1.docker.io/a", (HUB, "a")),
            ("index.docker.io/library/a", (HUB, "library/a")),
            ("localhost/a", ("localhost", "a")),
            ("Registry/a", ("Registry", "a")),
            ("r:5000/a/b:1", ("r:5000", "a/b:1")),
        ] {
            assert_eq!(split_registry(image), expected);
        }
    }

    #[test]
    fn a_qualified_name_has_a_registry_and_a_path_has_none() {
        for (image, full, path) in [
            ("nginx:1", "docker.io/library/nginx:1", "nginx"),
            ("docker.io/nginx", "docker.io/library/nginx", "nginx"),
            ("team/app@sha256:f", "docker.io/team/app@sha256:f", "team/app"),
            ("r:5000/a:1", "r:5000/a:1", "a"),
        ] {
            assert_eq!((qualified(image).as_str(), Reference::parse(image).path()), (full, path));
        }
    }

    #[test]
    fn only_well_formed_references_are_valid() {
        let is_valid = |image: &str| Reference::parse(image).is_valid();
        let (hex, path) = ("a".repeat(64), "a".repeat(MAX_PATH_BYTES));
        let good = "nginx nginx:1.25 library/nginx localhost:5000/a/b 127.0.0.1:5000/a__b-c.d:v1 Registry/x sha256:a \
                    a--b/c__d.e:latest a_b.c/d [2001:db8::1]:5000/web [::1]/web a:_B.-";
        let long = [format!("a@sha256:{hex}"), format!("a:1@sha256:{hex}"), format!("r.example/{path}")];
        for image in good.split(' ').chain(long.iter().map(String::as_str)) {
            assert!(is_valid(image), "{image}");
        }
        let bad = "|UPPER|nginx:|nginx:bad tag|/x|x/|a//b|a..b|a___b|-a|a?b=c|x@sha256:12|No Such/IMAGE::|a:-b|a:b:c|\
                   r:/a|r:x/a|r:1:2/a|-r.example/a|r..example/a|[x]/a|[::1/a|é/a";
        let long = [format!("a@a/b:{hex}"), format!("a:{hex}{hex}a"), format!("{path}a")];
        for image in bad.split('|').chain(long.iter().map(String::as_str)) {
            assert!(!is_valid(image), "{image}");
        }
    }
}
