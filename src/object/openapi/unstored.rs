//! The kinds that are served but never stored, and that have a built-in schema.

use crate::Kind;
use crate::kinds::KIND;

/// The health of a control plane component. Supports only get and list.
pub static COMPONENT_STATUS: Kind = Kind {
    short_names: &["cs"],
    ..core("ComponentStatus", "componentstatuses", "componentstatus", "io.k8s.api.core.v1.ComponentStatus")
};

/// The kinds that support only create: `bindings` and the reviews.
pub static CREATE_ONLY: [Kind; 7] = [
    Kind { namespaced: true, ..core("Binding", "bindings", "binding", "io.k8s.api.core.v1.Binding") },
    authentication(&core(
        "SelfSubjectReview",
        "selfsubjectreviews",
        "selfsubjectreview",
        "io.k8s.api.authentication.v1.SelfSubjectReview",
    )),
    authentication(&core("TokenReview", "tokenreviews", "tokenreview", "io.k8s.api.authentication.v1.TokenReview")),
    Kind {
        namespaced: true,
        ..authorization(&core(
            "LocalSubjectAccessReview",
            "localsubjectaccessreviews",
            "localsubjectaccessreview",
            "io.k8s.api.authorization.v1.LocalSubjectAccessReview",
        ))
    },
    authorization(&core(
        "SelfSubjectAccessReview",
        "selfsubjectaccessreviews",
        "selfsubjectaccessreview",
        "io.k8s.api.authorization.v1.SelfSubjectAccessReview",
    )),
    authorization(&core(
        "SelfSubjectRulesReview",
        "selfsubjectrulesreviews",
        "selfsubjectrulesreview",
        "io.k8s.api.authorization.v1.SelfSubjectRulesReview",
    )),
    authorization(&core(
        "SubjectAccessReview",
        "subjectaccessreviews",
        "subjectaccessreview",
        "io.k8s.api.authorization.v1.SubjectAccessReview",
    )),
];

const fn core(kind: &'static str, plural: &'static str, singular: &'static str, definition: &'static str) -> Kind {
    Kind { group: "", version: "v1", kind, plural, singular, definition, namespaced: false, ..KIND }
}

const fn authentication(kind: &Kind) -> Kind {
    Kind { group: "authentication.k8s.io", ..*kind }
}

const fn authorization(kind: &Kind) -> Kind {
    Kind { group: "authorization.k8s.io", ..*kind }
}
