//! Interning of custom kinds, each allocated once for the lifetime of the process.
//!
//! A key holds a `&'static` reference to its kind. Built-in kinds are in a static table, but custom kinds come and go
//! with their CRDs and are identified by the names in a URL or record. Interned kinds are never freed: there are few,
//! and [`MAX_KINDS`] limits the memory that creating and deleting CRDs can leak to about 1 MB.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::kinds::{CUSTOM, Kind, Subresource};

/// Maximum number of interned kinds. Each version and set of subresources counts separately.
pub const MAX_KINDS: usize = 4_096;
/// The feature level that introduced records of custom kinds.
const SINCE: u32 = 5;
/// Maximum length of a group in bytes, as for any DNS name.
const MAX_GROUP_BYTES: usize = 253;
/// Maximum length of a version, plural or kind, in bytes.
const MAX_NAME_BYTES: usize = 63;

/// The attributes that identify a custom kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KindNames<'a> {
    /// API group; never empty.
    pub group: &'a str,
    /// API version, without the group.
    pub version: &'a str,
    /// The resource's name in URLs.
    pub plural: &'a str,
    /// Kind, in CamelCase.
    pub kind: &'a str,
    /// Whether objects live in a namespace.
    pub namespaced: bool,
    /// Served subresources, out of `/status` and `/scale`.
    pub subresources: &'static [Subresource],
}

struct Link {
    kind: Kind,
    next: OnceLock<&'static Link>,
}

const CHAINS: usize = 64;

/// Hash table of all interned kinds. Its chains are append-only, so it needs no lock.
static KINDS: [OnceLock<&'static Link>; CHAINS] = [const { OnceLock::new() }; CHAINS];
static COUNT: AtomicUsize = AtomicUsize::new(0);

impl KindNames<'_> {
    fn matches(&self, kind: &Kind) -> bool {
        (self.plural, self.group, self.version, self.kind) == (kind.plural, kind.group, kind.version, kind.kind)
            && (self.namespaced, self.subresources) == (kind.namespaced, kind.subresources)
    }

    /// Returns whether a CRD could have these names. Invalid names are never interned, whatever their source.
    fn are_valid(&self) -> bool {
        let fits = |text: &str, max_len: usize, dot: bool| {
            let known = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || (dot && b == b'.');
            !text.is_empty() && text.len() <= max_len && text.bytes().all(known)
        };
        fits(self.group, MAX_GROUP_BYTES, true)
            && [self.version, self.plural, self.kind].iter().all(|n| fits(n, MAX_NAME_BYTES, false))
    }

    fn chain(&self) -> usize {
        // FNV-1a: any hash will do, as long as it needs no random seed.
        let bytes = [self.group, self.plural].into_iter().flat_map(str::bytes);
        let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
        usize::try_from(hash % CHAINS as u64).expect("a chain index fits in usize")
    }

    fn link(&self) -> &'static Link {
        let leaked = |text: &str| -> &'static str { text.to_owned().leak() };
        COUNT.fetch_add(1, Ordering::Relaxed);
        let kind = Kind {
            group: leaked(self.group),
            version: leaked(self.version),
            kind: leaked(self.kind),
            plural: leaked(self.plural),
            singular: leaked(&self.kind.to_ascii_lowercase()),
            short_names: &[],
            categories: &[],
            namespaced: self.namespaced,
            subresources: self.subresources,
            definition: CUSTOM,
            view_of: None,
            returns_deleted_object: false,
            is_inert: false,
            since: SINCE,
        };
        Box::leak(Box::new(Link { kind, next: OnceLock::new() }))
    }
}

/// Returns the interned kind for `names`. Returns `None` if the names are invalid or [`MAX_KINDS`] other kinds are
/// already interned.
pub fn kind(names: KindNames<'_>) -> Option<&'static Kind> {
    if !names.are_valid() {
        return None;
    }
    let mut slot = &KINDS[names.chain()];
    loop {
        if slot.get().is_none() && COUNT.load(Ordering::Relaxed) >= MAX_KINDS {
            return None;
        }
        let link = slot.get_or_init(|| names.link());
        if names.matches(&link.kind) {
            return Some(&link.kind);
        }
        slot = &link.next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_interned_and_versions_compare_equal() {
        let v1 = KindNames {
            group: "intern.example.com",
            version: "v1",
            plural: "widgets",
            kind: "Widget",
            namespaced: true,
            subresources: &[],
        };
        let (a, b) = (kind(v1).unwrap(), kind(v1).unwrap());
        assert!(std::ptr::eq(a, b));
        assert_eq!((a.singular, a.api_version().as_str()), ("widget", "intern.example.com/v1"));
        let v2 = kind(KindNames { version: "v2", ..v1 }).unwrap();
        assert!(!std::ptr::eq(a, v2));
        assert_eq!(a, v2, "keys in both versions refer to the same object");
        assert_ne!(a, kind(KindNames { plural: "gadgets", ..v1 }).unwrap());
    }

    #[test]
    fn invalid_names_are_not_interned() {
        let names =
            KindNames { group: "a.b", version: "v1", plural: "x", kind: "X", namespaced: false, subresources: &[] };
        let long = "x".repeat(64);
        for bad in [
            KindNames { group: "", ..names },
            KindNames { version: "", ..names },
            KindNames { plural: "a/b", ..names },
            KindNames { plural: "a.b", ..names },
            KindNames { kind: &long, ..names },
        ] {
            assert!(kind(bad).is_none(), "{bad:?}");
        }
    }
}
