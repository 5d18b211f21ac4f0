//! Kinds that are served though nobody keeps an object of them: measures, and questions that are their own answers.

use skein_object::Kind;
use skein_object::kinds::KIND;

/// What a node uses.
pub static NODE_METRICS: Kind = Kind {
    group: "metrics.k8s.io",
    version: "v1beta1",
    kind: "NodeMetrics",
    plural: "nodes",
    singular: "",
    namespaced: false,
    ..KIND
};

/// What a pod's containers use.
pub static POD_METRICS: Kind = Kind { kind: "PodMetrics", plural: "pods", namespaced: true, ..NODE_METRICS };

/// The kinds of the group. They can be got and listed, nothing else.
pub static MEASURED: [&Kind; 2] = [&NODE_METRICS, &POD_METRICS];

/// Finds a kind of measures by its place in a URL.
pub fn by_plural(group: &str, version: &str, plural: &str) -> Option<&'static Kind> {
    MEASURED.iter().copied().find(|k| (k.group, k.version, k.plural) == (group, version, plural))
}

/// A kind that can only be created, and is the answer to itself.
#[derive(Debug, PartialEq, Eq)]
pub struct Review {
    /// API group.
    pub group: &'static str,
    /// Its version.
    pub version: &'static str,
    /// CamelCase.
    pub kind: &'static str,
    /// The resource's name in URLs.
    pub plural: &'static str,
    /// The name for one.
    pub singular: &'static str,
    /// Whether it is asked in a namespace.
    pub namespaced: bool,
    /// The key of its definition in the schema.
    pub definition: &'static str,
    /// What is asked.
    pub question: Question,
}

/// What a review asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// Who am I?
    Who,
    /// Whose token is this?
    Whose,
    /// May I, or may the one that is named?
    May {
        /// Whether the object names somebody.
        named: bool,
    },
    /// What may I?
    What,
}

/// Every one of them.
pub static REVIEWS: &[Review] = &[
    Review {
        group: "authentication.k8s.io",
        version: "v1",
        kind: "SelfSubjectReview",
        plural: "selfsubjectreviews",
        singular: "selfsubjectreview",
        namespaced: false,
        definition: "io.k8s.api.authentication.v1.SelfSubjectReview",
        question: Question::Who,
    },
    Review {
        group: "authentication.k8s.io",
        version: "v1",
        kind: "TokenReview",
        plural: "tokenreviews",
        singular: "tokenreview",
        namespaced: false,
        definition: "io.k8s.api.authentication.v1.TokenReview",
        question: Question::Whose,
    },
    Review {
        group: "authorization.k8s.io",
        version: "v1",
        kind: "LocalSubjectAccessReview",
        plural: "localsubjectaccessreviews",
        singular: "localsubjectaccessreview",
        namespaced: true,
        definition: "io.k8s.api.authorization.v1.LocalSubjectAccessReview",
        question: Question::May { named: true },
    },
    Review {
        group: "authorization.k8s.io",
        version: "v1",
        kind: "SelfSubjectAccessReview",
        plural: "selfsubjectaccessreviews",
        singular: "selfsubjectaccessreview",
        namespaced: false,
        definition: "io.k8s.api.authorization.v1.SelfSubjectAccessReview",
        question: Question::May { named: false },
    },
    Review {
        group: "authorization.k8s.io",
        version: "v1",
        kind: "SelfSubjectRulesReview",
        plural: "selfsubjectrulesreviews",
        singular: "selfsubjectrulesreview",
        namespaced: false,
        definition: "io.k8s.api.authorization.v1.SelfSubjectRulesReview",
        question: Question::What,
    },
    Review {
        group: "authorization.k8s.io",
        version: "v1",
        kind: "SubjectAccessReview",
        plural: "subjectaccessreviews",
        singular: "subjectaccessreview",
        namespaced: false,
        definition: "io.k8s.api.authorization.v1.SubjectAccessReview",
        question: Question::May { named: true },
    },
];
