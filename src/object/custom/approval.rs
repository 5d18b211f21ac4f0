//! The approval that a CRD in one of Kubernetes' own domains must name.

use serde_json::{Value, json};

/// The annotation that names the approval.
pub const APPROVAL: &str = "api-approved.kubernetes.io";

/// The state of a CRD's approval annotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Approval<'a> {
    /// There is no annotation.
    Missing,
    /// The annotation is neither a URL nor starts with `unapproved`.
    Invalid,
    /// The annotation gives a reason for not being approved.
    Bypassed(&'a str),
    /// The annotation is the URL of the approval.
    Approved(&'a str),
}

impl<'a> Approval<'a> {
    /// Returns the approval of `crd`, or `None` if its group needs none.
    pub fn of(crd: &'a Value) -> Option<Self> {
        let group = format!(".{}", crd["spec"]["group"].as_str()?);
        let text = crd["metadata"]["annotations"][APPROVAL].as_str().unwrap_or_default();
        let is_url = text.split_once("://").is_some_and(|(scheme, rest)| !scheme.is_empty() && !rest.is_empty());
        (group.ends_with(".k8s.io") || group.ends_with(".kubernetes.io")).then_some(match text {
            "" => Self::Missing,
            _ if text.starts_with("unapproved") => Self::Bypassed(text),
            _ if is_url => Self::Approved(text),
            _ => Self::Invalid,
        })
    }

    /// Returns the status condition that reports the approval, with `since` as its `lastTransitionTime`.
    pub fn condition(self, since: &str) -> Value {
        let needed = format!("protected groups must have approval annotation {APPROVAL:?}");
        let (status, reason, message) = match self {
            Self::Missing => ("False", "MissingAnnotation", needed),
            Self::Invalid => ("False", "InvalidAnnotation", needed),
            Self::Bypassed(why) => ("False", "UnapprovedAnnotation", format!("not approved: {why:?}")),
            Self::Approved(url) => ("True", "ApprovedAnnotation", format!("approved in {url}")),
        };
        json!({"type": "KubernetesAPIApprovalPolicyConformant", "status": status, "reason": reason, "message": message,
            "lastTransitionTime": since})
    }
}
