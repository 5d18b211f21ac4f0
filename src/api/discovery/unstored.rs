//! Kinds that are served but never stored: metrics, component statuses and reviews.

use skein_object::Kind;
use skein_object::kinds::KIND;
pub use skein_object::openapi::unstored::COMPONENT_STATUS;

/// Resource usage of a node.
pub static NODE_METRICS: Kind = Kind {
    group: "metrics.k8s.io",
    version: "v1beta1",
    kind: "NodeMetrics",
    plural: "nodes",
    singular: "",
    namespaced: false,
    ..KIND
};

/// Resource usage of a pod's containers.
pub static POD_METRICS: Kind = Kind { kind: "PodMetrics", plural: "pods", namespaced: true, ..NODE_METRICS };

/// The kinds of `metrics.k8s.io`. They support only get and list.
pub static METRICS_KINDS: [&Kind; 2] = [&NODE_METRICS, &POD_METRICS];

/// Looks up a read-only kind by its URL segments.
pub fn by_plural(group: &str, version: &str, plural: &str) -> Option<&'static Kind> {
    METRICS_KINDS
        .into_iter()
        .chain([&COMPONENT_STATUS])
        .find(|k| (k.group, k.version, k.plural) == (group, version, plural))
}

/// A create-only kind whose response is the request object with its status filled in.
#[derive(Debug, PartialEq, Eq)]
pub struct Review {
    /// API group.
    pub group: &'static str,
    /// API version.
    pub version: &'static str,
    /// The kind, in CamelCase.
    pub kind: &'static str,
    /// The plural resource name, as in URLs.
    pub plural: &'static str,
    /// The singular resource name.
    pub singular: &'static str,
    /// Whether the kind is namespaced.
    pub namespaced: bool,
    /// The key of its definition in the schema.
    pub definition: &'static str,
    /// The type of review.
    pub review_type: ReviewType,
}

/// The type of a [`Review`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReviewType {
    /// Returns the requester's identity.
    SelfSubject,
    /// Authenticates a token.
    Token,
    /// Checks a permission of the requester or of a named subject.
    Access {
        /// Whether the object names the subject.
        named: bool,
    },
    /// Lists the requester's permissions.
    Rules,
}

/// All review kinds.
pub static REVIEWS: &[Review] = &[
    Review {
        group: "authentication.k8s.io",
        version: "v1",
        kind: "SelfSubjectReview",
        plural: "selfsubjectreviews",
        singular: "selfsubjectreview",
        namespaced: false,
        definition: "io.k8s.api.authentication.v1.SelfSubjectReview",
        review_type: ReviewType::SelfSubject,
    },
    Review {
        group: "authentication.k8s.io",
        version: "v1",
        kind: "TokenReview",
        plural: "tokenreviews",
        singular: "tokenreview",
        namespaced: false,
        definition: "io.k8s.api.authentication.v1.TokenReview",
        review_type: ReviewType::Token,
    },
    Review {
        group: "authorization.k8s.io",
        version: "v1",
        kind: "LocalSubjectAccessReview",
        plural: "localsubjectaccessreviews",
        singular: "localsubjectaccessreview",
        namespaced: true,
        definition: "io.k8s.api.authorization.v1.LocalSubjectAccessReview",
        review_type: ReviewType::Access { named: true },
    },
    Review {
        group: "authorization.k8s.io",
        version: "v1",
        kind: "SelfSubjectAccessReview",
        plural: "selfsubjectaccessreviews",
        singular: "selfsubjectaccessreview",
        namespaced: false,
        definition: "io.k8s.api.authorization.v1.SelfSubjectAccessReview",
        review_type: ReviewType::Access { named: false },
    },
    Review {
        group: "authorization.k8s.io",
        version: "v1",
        kind: "SelfSubjectRulesReview",
        plural: "selfsubjectrulesreviews",
        singular: "selfsubjectrulesreview",
        namespaced: false,
        definition: "io.k8s.api.authorization.v1.SelfSubjectRulesReview",
        review_type: ReviewType::Rules,
    },
    Review {
        group: "authorization.k8s.io",
        version: "v1",
        kind: "SubjectAccessReview",
        plural: "subjectaccessreviews",
        singular: "subjectaccessreview",
        namespaced: false,
        definition: "io.k8s.api.authorization.v1.SubjectAccessReview",
        review_type: ReviewType::Access { named: true },
    },
];
