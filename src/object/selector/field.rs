//! Field selectors: `spec.nodeName=n1,status.phase!=Running`, with the fields that upstream supports for each kind.

use serde_json::Value;

use crate::Kind;

/// A conjunction of requirements on fields. The empty one matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSelector(Vec<Requirement>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Requirement {
    field: FieldRef,
    value: String,
    equal: bool,
}

/// The field that a requirement tests.
#[derive(Clone, Debug, PartialEq, Eq)]
enum FieldRef {
    /// A selectable field of a built-in kind.
    Known(&'static Field),
    /// A path from a CRD's `selectableFields`, without the leading dot.
    Path(String),
}

/// A selectable field.
#[derive(Debug, PartialEq, Eq)]
struct Field {
    /// The field's name in selectors.
    label: &'static str,
    /// Paths of the value; the first non-empty one is used.
    paths: &'static [&'static [&'static str]],
    /// The value assumed if the field is absent.
    absent: &'static str,
}

/// An error from parsing a field selector.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFieldSelector {
    /// The selector does not have the form `field=value,...`.
    #[error("invalid selector: '{selector}'; can't understand '{term}'")]
    Form {
        /// The whole selector.
        selector: String,
        /// The invalid term.
        term: String,
    },
    /// A value contains an invalid escape sequence.
    #[error("invalid field selector: invalid escape sequence: {sequence}")]
    Escape {
        /// The backslash and the character after it.
        sequence: String,
    },
    /// A value contains an unescaped comma or equals sign.
    #[error("invalid field selector: unescaped character in value: {character}")]
    Unescaped {
        /// The character.
        character: char,
    },
    /// The kind does not support selecting by this field.
    #[error("field label not supported: {0}")]
    Unsupported(String),
    /// The kind has no selectable fields but its name and namespace.
    #[error("{0:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"")]
    OnlyMetadata(String),
}

macro_rules! fields {
    ($($label:literal $($absent:literal)? = $($path:expr),+;)*) => {
        &[$(Field { label: $label, paths: &[$(&$path),+], absent: concat!("", $($absent)?) }),*]
    };
}

static META: &[Field] = fields! {
    "metadata.name" = ["metadata", "name"];
    "metadata.namespace" = ["metadata", "namespace"];
};

static POD: &[Field] = fields! {
    "spec.nodeName" = ["spec", "nodeName"];
    "spec.host" = ["spec", "nodeName"];
    "spec.restartPolicy" = ["spec", "restartPolicy"];
    "spec.schedulerName" = ["spec", "schedulerName"];
    "spec.serviceAccountName" = ["spec", "serviceAccountName"];
    "spec.hostNetwork" "false" = ["spec", "hostNetwork"];
    "status.phase" = ["status", "phase"];
    "status.podIP" = ["status", "podIP"];
    "status.podIPs" = ["status", "podIP"];
    "status.nominatedNodeName" = ["status", "nominatedNodeName"];
};

static EVENT: &[Field] = fields! {
    "involvedObject.kind" = ["involvedObject", "kind"];
    "involvedObject.namespace" = ["involvedObject", "namespace"];
    "involvedObject.name" = ["involvedObject", "name"];
    "involvedObject.uid" = ["involvedObject", "uid"];
    "involvedObject.apiVersion" = ["involvedObject", "apiVersion"];
    "involvedObject.resourceVersion" = ["involvedObject", "resourceVersion"];
    "involvedObject.fieldPath" = ["involvedObject", "fieldPath"];
    "reason" = ["reason"];
    "reportingComponent" = ["reportingComponent"];
    "source" = ["source", "component"], ["reportingComponent"];
    "type" = ["type"];
};

/// The fields of `events.k8s.io`, which are read from the stored core Event.
static EVENT_V1: &[Field] = fields! {
    "regarding.kind" = ["involvedObject", "kind"];
    "regarding.namespace" = ["involvedObject", "namespace"];
    "regarding.name" = ["involvedObject", "name"];
    "regarding.uid" = ["involvedObject", "uid"];
    "regarding.apiVersion" = ["involvedObject", "apiVersion"];
    "regarding.resourceVersion" = ["involvedObject", "resourceVersion"];
    "regarding.fieldPath" = ["involvedObject", "fieldPath"];
    "reason" = ["reason"];
    "reportingController" = ["reportingComponent"];
    "type" = ["type"];
};

static JOB: &[Field] = fields! { "status.successful" "0" = ["status", "succeeded"]; };
static SIGNED: &[Field] = fields! { "spec.signerName" = ["spec", "signerName"]; };
static POD_CERTIFICATE_REQUEST: &[Field] = fields! {
    "spec.signerName" = ["spec", "signerName"];
    "spec.podName" = ["spec", "podName"];
    "spec.nodeName" = ["spec", "nodeName"];
};
static RESOURCE_SLICE: &[Field] = fields! {
    "spec.nodeName" = ["spec", "nodeName"];
    "spec.driver" = ["spec", "driver"];
    "spec.pool.name" = ["spec", "pool", "name"];
};
static NODE: &[Field] = fields! { "spec.unschedulable" "false" = ["spec", "unschedulable"]; };
static SECRET: &[Field] = fields! { "type" = ["type"]; };
static NAMESPACE: &[Field] = fields! { "status.phase" = ["status", "phase"]; };
static REPLICA_SET: &[Field] = fields! { "status.replicas" "0" = ["status", "replicas"]; };
static SERVICE: &[Field] = fields! {
    "spec.clusterIP" = ["spec", "clusterIP"];
    "spec.type" = ["spec", "type"];
};

/// Returns the selectable fields of `kind` beside its metadata.
fn own_fields(kind: &Kind) -> &'static [Field] {
    match (kind.group, kind.plural) {
        _ if kind.is_custom() => &[],
        ("", "pods") => POD,
        ("", "events") => EVENT,
        ("events.k8s.io", _) => EVENT_V1,
        ("", "nodes") => NODE,
        ("", "secrets") => SECRET,
        ("", "namespaces") => NAMESPACE,
        ("", "replicationcontrollers") | ("apps", "replicasets") => REPLICA_SET,
        ("", "services") => SERVICE,
        ("batch", "jobs") => JOB,
        ("certificates.k8s.io", "podcertificaterequests") => POD_CERTIFICATE_REQUEST,
        ("certificates.k8s.io", _) => SIGNED,
        ("resource.k8s.io", "resourceslices") => RESOURCE_SLICE,
        _ => &[],
    }
}

/// Returns whether upstream has its generic selector for `kind`, which takes a namespace even if the kind has none.
fn is_generic(kind: &Kind) -> bool {
    !kind.is_custom() && own_fields(kind).is_empty()
}

fn field(kind: &'static Kind, label: &str) -> Option<&'static Field> {
    let meta = META.iter().filter(|f| kind.namespaced || is_generic(kind) || f.label != "metadata.namespace");
    meta.chain(own_fields(kind)).find(|f| f.label == label)
}

fn unknown(kind: &Kind, label: &str) -> BadFieldSelector {
    if is_generic(kind) {
        BadFieldSelector::OnlyMetadata(label.into())
    } else {
        BadFieldSelector::Unsupported(label.into())
    }
}

impl FieldSelector {
    /// Parses the selector of a list or watch of `kind`.
    ///
    /// # Errors
    /// [`BadFieldSelector`] if the selector is malformed or uses a field that `kind` does not support.
    pub fn parse(kind: &'static Kind, text: &str) -> Result<Self, BadFieldSelector> {
        Self::with(kind, &[], text)
    }

    /// Like [`FieldSelector::parse`], but also accepts a CRD's selectable `paths`, such as `.spec.color`.
    ///
    /// # Errors
    /// See [`FieldSelector::parse`].
    pub fn with(kind: &'static Kind, paths: &[String], text: &str) -> Result<Self, BadFieldSelector> {
        let mut all = Vec::new();
        for term in terms(text).into_iter().filter(|t| !t.is_empty()) {
            let (label, equal, value) = split(term)
                .ok_or_else(|| BadFieldSelector::Form { selector: text.to_owned(), term: term.to_owned() })?;
            let value = unescape(value)?;
            let path = || paths.iter().find_map(|p| p.strip_prefix('.').filter(|p| *p == label));
            let path = || path().map(|p| FieldRef::Path(p.to_owned()));
            let field = field(kind, label).map(FieldRef::Known).or_else(path);
            let field = field.ok_or_else(|| unknown(kind, label))?;
            all.push(Requirement { field, value, equal });
        }
        Ok(Self(all))
    }

    /// Returns whether the selector matches `object`.
    pub fn matches(&self, object: &Value) -> bool {
        self.0.iter().all(|r| (r.field.read(object) == r.value) == r.equal)
    }

    /// Returns whether the selector matches every object.
    pub fn is_everything(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the exact value that the selector requires for `label`, such as `metadata.name` in a watch of one
    /// object.
    pub fn required(&self, label: &str) -> Option<&str> {
        self.0.iter().find(|r| r.equal && r.field.is(label)).map(|r| r.value.as_str())
    }
}

impl FieldRef {
    fn is(&self, label: &str) -> bool {
        matches!(self, Self::Known(field) if field.label == label)
    }

    fn read(&self, object: &Value) -> String {
        match self {
            Self::Known(field) => field.read(object),
            Self::Path(path) => text(crate::custom::at(object, path)),
        }
    }
}

impl Field {
    fn read(&self, object: &Value) -> String {
        let values = self.paths.iter().map(|path| path.iter().fold(object, |value, step| &value[*step]));
        values.map(text).find(|t| !t.is_empty()).unwrap_or_else(|| self.absent.to_owned())
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Splits at unescaped commas.
fn terms(text: &str) -> Vec<&str> {
    let (mut terms, mut start, mut escaped) = (Vec::new(), 0, false);
    for (i, c) in text.char_indices() {
        if c == ',' && !escaped {
            terms.push(&text[start..i]);
            start = i + 1;
        }
        escaped = c == '\\' && !escaped;
    }
    terms.push(&text[start..]);
    terms
}

/// Splits at the first operator.
fn split(term: &str) -> Option<(&str, bool, &str)> {
    let at = term.find(['=', '!'])?;
    let (label, rest) = term.split_at(at);
    if let Some(value) = rest.strip_prefix("!=") {
        return Some((label, false, value));
    }
    let value = rest.strip_prefix("==").or_else(|| rest.strip_prefix('='))?;
    Some((label, true, value))
}

fn unescape(value: &str) -> Result<String, BadFieldSelector> {
    let mut plain = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(c @ ('\\' | ',' | '=')) => plain.push(c),
                other => {
                    let sequence = other.map_or_else(|| "\\".to_owned(), |c| format!("\\{c}"));
                    return Err(BadFieldSelector::Escape { sequence });
                }
            },
            ',' | '=' => return Err(BadFieldSelector::Unescaped { character: c }),
            c => plain.push(c),
        }
    }
    Ok(plain)
}
