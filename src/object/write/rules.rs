//! Dispatch of decoding, defaulting and validation for built-in and custom kinds.

use serde_json::{Value, json};

use skein_base::time::Wall;

use crate::custom::{self, Schema, Version};
use crate::decode::{self, Target, zeros};
use crate::kinds::{self, Subresource};
use crate::raw::Raw;
use crate::validation::{self, Cause};
use crate::{Kind, defaults, schema};

use super::error::WriteError;
use super::{Part, WriteInfo, scale, set};

/// The rules for writing an object: those of a built-in kind, or of one version of a custom kind.
#[derive(Clone, Copy, Debug)]
pub struct Rules<'a> {
    kind: &'static Kind,
    version: Option<&'a Version>,
    /// Whether validation is skipped because a later step performs it.
    lenient: bool,
    /// The field manager and time of the write, if it is to be recorded.
    pub(super) by: Option<WriteInfo<'a>>,
}

impl From<&'static Kind> for Rules<'_> {
    fn from(kind: &'static Kind) -> Self {
        Self { kind, version: None, lenient: false, by: None }
    }
}

impl<'a> From<&'a Version> for Rules<'a> {
    fn from(version: &'a Version) -> Self {
        Self { kind: version.kind, version: Some(version), lenient: false, by: None }
    }
}

impl<'a> Rules<'a> {
    /// Returns rules that skip validation, for an object that will go through the write path again.
    #[must_use]
    pub fn lenient(self) -> Self {
        Self { lenient: true, ..self }
    }

    /// Returns the kind of the request, which may be a view.
    pub fn kind(self) -> &'static Kind {
        self.kind
    }

    /// Returns rules that record the write in the object's managed fields, and set the times that the server fills in.
    #[must_use]
    pub fn tracked(self, by: WriteInfo<'a>) -> Self {
        Self { by: Some(by), ..self }
    }

    /// Returns the CRD's schema, for a custom kind.
    pub(super) fn schema(self) -> Option<&'a Schema> {
        self.version.map(Version::schema)
    }

    pub(super) fn target(self, part: Part) -> Target {
        match part {
            Part::Scale => scale::target(),
            _ => Target::of(self.kind()),
        }
    }

    /// Converts a client's body to the schema of `part`. Also returns messages for unknown and duplicate fields.
    pub(super) fn typed(self, part: Part, raw: Raw) -> Result<(Value, Vec<String>), String> {
        match self.version {
            Some(version) if part != Part::Scale => typed(version, raw),
            _ => decode::typed(&self.target(part), raw),
        }
    }

    /// Like [`Self::typed`], for the result of a patch or apply on `current`. The versions of a CRD are not decoded again
    /// if they are unchanged, because released builds stored some mistyped values in schemas.
    pub(super) fn typed_change(
        self,
        part: Part,
        mut changed: Value,
        current: Option<&Value>,
    ) -> Result<(Value, Vec<String>), String> {
        let stored = current.filter(|_| *self.kind() == kinds::CUSTOM_RESOURCE_DEFINITION);
        let is_unchanged = stored.is_some_and(|stored| stored["spec"]["versions"] == changed["spec"]["versions"]);
        let spec = changed.get_mut("spec").filter(|_| is_unchanged).and_then(Value::as_object_mut);
        let versions = spec.and_then(|spec| spec.remove("versions"));
        let (mut object, field_errors) = self.typed(part, Raw::from(changed))?;
        if let Some(versions) = versions {
            object["spec"]["versions"] = versions;
        }
        Ok((object, field_errors))
    }

    /// Returns the Scale of an object.
    pub fn scale(self, object: &Value) -> Value {
        self.version.map_or_else(|| scale::scale(object), |version| version.scale(object))
    }

    /// Returns `current` with the replica count of a Scale.
    pub(super) fn scaled(self, current: &Value, new: &Value) -> Result<Value, WriteError> {
        let Some(version) = self.version else { return scale::apply(current, new) };
        // A negative count is reported at the CRD's own path.
        let replicas = new["spec"]["replicas"].as_i64().unwrap_or_default();
        let mut after = current.clone();
        let path = version.scale.as_ref().map_or("", |scale| &scale.spec_replicas);
        if path.is_empty() || !custom::put(&mut after, path, replicas.into()) {
            return Err(WriteError::BadRequest("the object has no replicas".into()));
        }
        Ok(after)
    }

    /// Converts an applied Scale to the equivalent partial object.
    pub(super) fn of_scale(self, given: &Value) -> Value {
        let Some(version) = self.version else { return scale::as_object(self.kind(), given) };
        let kind = version.kind;
        let name = |field: &str| given["metadata"][field].clone();
        let mut object = json!({"apiVersion": kind.api_version(), "kind": kind.kind,
            "metadata": {"name": name("name"), "namespace": name("namespace")}});
        let path = version.scale.as_ref().map_or("", |scale| &scale.spec_replicas);
        if let Some(replicas) = given["spec"]["replicas"].as_i64() {
            custom::put(&mut object, path, replicas.into());
        }
        object
    }

    /// Applies the defaults to a client's object in stored form, which replaces `old` if there is one.
    pub(super) fn apply_defaults(self, object: &mut Value, old: Option<&Value>) {
        let (kind, shape) = (self.kind.stored(), schema::of(self.kind.stored()));
        zeros::normalize(shape, object);
        if let Some(version) = self.version {
            return version.apply_defaults(object);
        }
        defaults::apply(kind, object);
        defaults::on_client_write(kind, object);
        defaults::prepare_workload(kind, object, old);
        if let Some(by) = self.by {
            defaults::stamp(kind, object, old, Wall(by.now.as_microsecond()));
        }
        zeros::normalize(shape, object);
        if let Some(old) = old {
            zeros::keep_spelling(shape, object, old);
        }
    }

    pub(super) fn carry_over(self, new: &mut Value, current: &Value) {
        if self.version.is_none() {
            zeros::normalize(schema::of(self.kind.stored()), new);
            defaults::carry_over(self.kind.stored(), new, current);
        }
    }

    /// Sets the initial status of a new object, for kinds whose status clients cannot set on create.
    pub(super) fn init_status(self, object: &mut Value) {
        let kind = self.kind.stored();
        // A Node is created with its status. Other kinds start with upstream's initial status.
        if kind.has(Subresource::Status) && *kind != kinds::NODE {
            let status = if kind.is_custom() { None } else { defaults::initial_status(kind, object) };
            set(object, "status", status);
        }
    }

    pub(super) fn on_create(self, object: &Value) -> Vec<Cause> {
        if self.lenient {
            return Vec::new();
        }
        let mut causes = validation::on_create(self.kind(), object);
        causes.extend(validation::on_client_create(self.kind(), object));
        if let Some(version) = self.version {
            causes.extend(version.validate(object, None));
        }
        causes
    }

    pub(super) fn on_update(self, new: &Value, old: &Value) -> Vec<Cause> {
        if self.lenient {
            return Vec::new();
        }
        let mut causes = introduced_errors(new, old, |new, old| validation::on_update(self.kind(), new, old));
        causes.extend(validation::on_client_update(self.kind(), new, old));
        if let Some(version) = self.version {
            causes.extend(version.validate(new, Some(old)));
        }
        causes
    }

    pub(super) fn on_ephemeral_containers(self, new: &Value, old: &Value) -> Vec<Cause> {
        if self.lenient { Vec::new() } else { introduced_errors(new, old, validation::on_ephemeral_containers) }
    }

    pub(super) fn on_resize(self, new: &Value, old: &Value) -> Vec<Cause> {
        if self.lenient { Vec::new() } else { introduced_errors(new, old, validation::on_resize) }
    }

    pub(super) fn on_approval(self, new: &Value, old: &Value) -> Vec<Cause> {
        if self.lenient { Vec::new() } else { introduced_errors(new, old, validation::on_approval) }
    }

    pub(super) fn on_status(self, new: &Value, old: &Value) -> Vec<Cause> {
        if self.lenient {
            return Vec::new();
        }
        let mut causes = introduced_errors(new, old, |new, old| validation::on_status(self.kind.stored(), new, old));
        if let Some(version) = self.version {
            causes.extend(version.validate_status(new, old));
        }
        causes
    }
}

/// Returns only the errors that an update introduces. An earlier build may have stored an object that current rules
/// reject, which must not block unrelated changes or the removal of its last finalizer.
fn introduced_errors(new: &Value, old: &Value, validate: impl Fn(&Value, &Value) -> Vec<Cause>) -> Vec<Cause> {
    let mut causes = validate(new, old);
    if !causes.is_empty() {
        let before = validate(old, old);
        causes.retain(|cause| !before.contains(cause));
    }
    causes
}

/// Decodes a custom object: its metadata like that of any object, and the rest by the CRD's schema.
fn typed(version: &Version, raw: Raw) -> Result<(Value, Vec<String>), String> {
    let is_known = |name: &String| ["apiVersion", "kind", "metadata"].contains(&name.as_str());
    let members = match raw {
        Raw::Object(members) => members,
        other => return decode::typed(&Target::of(version.kind), other),
    };
    let (known, rest): (Vec<_>, Vec<_>) = members.into_iter().partition(|(name, _)| is_known(name));
    let (mut object, mut field_errors) = decode::typed(&Target::of(version.kind), Raw::Object(known).last_wins())?;
    let rest = Raw::Object(rest);
    field_errors.extend(rest.duplicates());
    if let (Some(members), Value::Object(rest)) = (object.as_object_mut(), rest.into_value()) {
        members.extend(rest);
    }
    field_errors.extend(version.coerce(&mut object)?);
    Ok((object, field_errors))
}

/// Prepares a custom object for the store. A status that is a subresource is left out, because it is written
/// separately. Otherwise an absent status becomes null, which removes the stored one.
pub fn to_store(kind: &Kind, object: &mut Value) {
    if !kind.is_custom() {
        return;
    }
    if kind.has(Subresource::Status) {
        set(object, "status", None);
    } else if object.get("status").is_none() {
        set(object, "status", Some(Value::Null));
    }
}
