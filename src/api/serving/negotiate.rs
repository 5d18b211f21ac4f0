//! Content negotiation through the `Accept` header.

use axum::http::HeaderMap;
use axum::http::header::ACCEPT;

use skein_base::order::Order as _;
use skein_object::Kind;
use skein_object::decode::internal_package;

use crate::serving::status::Status;

/// The encoding of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Compact JSON.
    Json,
    /// YAML.
    Yaml,
}

/// The representation of an object in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// The full object.
    Full,
    /// Columns, as `kubectl get` prints them.
    Table,
    /// Metadata only.
    Metadata,
    /// For discovery: all groups in one document.
    Aggregated,
}

/// The negotiated encoding and representation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Negotiated {
    /// The encoding.
    pub form: Form,
    /// The representation.
    pub view: View,
    /// Whether the client asked for the representation in `meta.k8s.io/v1beta1`.
    pub is_beta: bool,
    /// Whether the client asked for `PartialObjectMetadataList`, which only a list can be.
    pub is_metadata_list: bool,
}

impl Negotiated {
    /// Full objects in JSON: the default without an `Accept` header.
    pub const PLAIN: Self = Self { form: Form::Json, view: View::Full, is_beta: false, is_metadata_list: false };

    /// Checks that the representation suits one object of `kind`, or a list of them.
    ///
    /// # Errors
    /// 406 for a list as `PartialObjectMetadata`, or one object as `PartialObjectMetadataList`.
    pub fn check_shape(self, kind: &'static Kind, is_list: bool) -> Result<(), Status> {
        if self.view != View::Metadata || self.is_metadata_list == is_list {
            return Ok(());
        }
        let (package, name) = if kind.is_custom() {
            ("unstructured", "Unstructured")
        } else {
            (internal_package(kind.stored().group), kind.kind)
        };
        let message = if is_list {
            format!("you requested PartialObjectMetadata, but the requested object is a list (*{package}.{name}List)")
        } else {
            format!(
                "you requested PartialObjectMetadataList, but the requested object is not a list (*{package}.{name})"
            )
        };
        Err(Status::new(406, "NotAcceptable", message))
    }
}

/// The views offered for objects.
pub const OBJECTS: &[View] = &[View::Full, View::Table, View::Metadata];

/// The views offered for discovery.
pub const DISCOVERY: &[View] = &[View::Full, View::Aggregated];

/// The views offered for everything else.
pub const FULL_ONLY: &[View] = &[View::Full];

/// Picks the client's most preferred format whose view is among `offered`.
///
/// # Errors
/// 406 if there is none.
pub fn negotiate(headers: &HeaderMap, offered: &[View]) -> Result<Negotiated, Status> {
    let accept: Vec<&str> = headers.get_all(ACCEPT).iter().filter_map(|v| v.to_str().ok()).collect();
    let accept = accept.join(",");
    if accept.trim().is_empty() {
        return Ok(Negotiated::PLAIN);
    }
    let mut ranges: Vec<Range<'_>> = accept.split(',').map(Range::parse).filter(|r| r.quality > 0).collect();
    ranges.order_by_key(|r| std::cmp::Reverse(r.quality));
    let mut wanted = ranges.iter().filter_map(Range::wanted);
    wanted.find(|w| offered.contains(&w.view)).ok_or_else(Status::not_acceptable)
}

/// One media range of an `Accept` header.
struct Range<'a> {
    media: &'a str,
    /// The `as`, `g` and `v` parameters, whose order varies between clients.
    convert: Option<&'a str>,
    group: &'a str,
    version: &'a str,
    /// The `q` parameter in thousandths.
    quality: u16,
}

impl<'a> Range<'a> {
    fn parse(clause: &'a str) -> Self {
        let mut parts = clause.split(';').map(str::trim);
        let mut range =
            Self { media: parts.next().unwrap_or_default(), convert: None, group: "", version: "", quality: 1000 };
        for (name, value) in parts.filter_map(|p| p.split_once('=')) {
            match name.trim() {
                "as" => range.convert = Some(value),
                "g" => range.group = value,
                "v" => range.version = value,
                "q" => range.quality = thousandths(value),
                _ => {}
            }
        }
        range
    }

    fn wanted(&self) -> Option<Negotiated> {
        let form = match self.media {
            "application/json" | "application/*" | "*/*" => Form::Json,
            "application/yaml" => Form::Yaml,
            _ => return None,
        };
        let view = match (self.convert, self.group, self.version) {
            (None, ..) => View::Full,
            (Some("Table"), "meta.k8s.io", "v1" | "v1beta1") => View::Table,
            (Some("PartialObjectMetadata" | "PartialObjectMetadataList"), "meta.k8s.io", "v1" | "v1beta1") => {
                View::Metadata
            }
            (Some("APIGroupDiscoveryList"), "apidiscovery.k8s.io", "v2") => View::Aggregated,
            _ => return None,
        };
        let is_beta = view != View::Full && self.version == "v1beta1";
        Some(Negotiated { form, view, is_beta, is_metadata_list: self.convert == Some("PartialObjectMetadataList") })
    }
}

fn thousandths(text: &str) -> u16 {
    let quality: f32 = text.trim().parse().unwrap_or(0.0);
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    let thousandths = (quality.clamp(0.0, 1.0) * 1000.0) as u16;
    thousandths
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(accept: &str, offered: &[View]) -> Option<(Form, View)> {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, accept.parse().unwrap());
        negotiate(&headers, offered).ok().map(|w| (w.form, w.view))
    }

    #[test]
    fn accept_headers_of_real_clients() {
        use Form::{Json, Yaml};
        for (accept, answer) in [
            ("", Some((Json, View::Full))),
            ("*/*", Some((Json, View::Full))),
            ("application/json", Some((Json, View::Full))),
            ("application/json, */*", Some((Json, View::Full))),
            (
                "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,\
                 application/json",
                Some((Json, View::Table)),
            ),
            ("application/json;g=meta.k8s.io;v=v1;as=Table", Some((Json, View::Table))),
            ("application/vnd.kubernetes.protobuf,application/json", Some((Json, View::Full))),
            (
                "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,\
                 application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json",
                Some((Json, View::Metadata)),
            ),
            ("application/yaml", Some((Yaml, View::Full))),
            ("application/json;q=0.5, application/yaml;q=0.9", Some((Yaml, View::Full))),
            ("application/json;as=Table;v=v1;g=other.group", None),
            ("application/vnd.kubernetes.protobuf", None),
            ("text/html", None),
            ("application/json;q=0", None),
        ] {
            assert_eq!(wanted(accept, OBJECTS), answer, "{accept}");
        }
    }

    #[test]
    fn discovery_is_aggregated_in_either_parameter_order() {
        for accept in [
            "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
             application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json",
            "application/json;as=APIGroupDiscoveryList;g=apidiscovery.k8s.io;v=v2",
        ] {
            assert_eq!(wanted(accept, DISCOVERY), Some((Form::Json, View::Aggregated)));
        }
        let old = "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
        assert_eq!(wanted(old, DISCOVERY), Some((Form::Json, View::Full)));
    }

    #[test]
    fn view_that_is_not_offered_is_skipped() {
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
        assert_eq!(wanted(table, FULL_ONLY), None);
        assert_eq!(wanted(&format!("{table},application/json"), FULL_ONLY), Some((Form::Json, View::Full)));
    }
}
