//! The CEL `authorizer` library: a builder of access checks, which the API server answers.

use std::fmt;
use std::rc::Rc;

use crate::validation::names;

use super::budget::{Budget, EvalResult, no_overload};
use super::value::Val;

/// Cost of one check, as upstream: an expression can make two.
const CHECK_COST: u64 = 350_000;

/// A question for the authorizer.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs, reason = "the attributes of a SubjectAccessReview")]
pub struct AccessCheck {
    /// The namespace and name of the ServiceAccount that is asked about; `None` for the requesting user.
    pub service_account: Option<(Rc<str>, Rc<str>)>,
    pub verb: Rc<str>,
    pub group: Rc<str>,
    pub resource: Rc<str>,
    pub subresource: Rc<str>,
    pub namespace: Rc<str>,
    pub name: Rc<str>,
    /// The path of a request for something other than a resource.
    pub path: Option<Rc<str>>,
}

/// Answers a check: whether it is allowed, and the reason.
pub type Authorize<'a> = &'a dyn Fn(&AccessCheck) -> (bool, String);

/// The value of `authorizer`, or of a chain of calls on it.
#[derive(Clone)]
pub struct Authorizer<'a> {
    authorize: Authorize<'a>,
    stage: Stage,
    check: AccessCheck,
}

#[derive(Clone, Debug)]
enum Stage {
    Start,
    Group,
    Resource,
    Path,
    Decided(bool, Rc<str>),
}

impl fmt::Debug for Authorizer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.stage, self.check)
    }
}

impl<'a> Authorizer<'a> {
    /// Returns the variable `authorizer`. `request` describes the resource of the request under admission.
    pub fn variable(authorize: Authorize<'a>, request: AccessCheck) -> Val<'a> {
        Val::Authorizer(Rc::new(Self { authorize, stage: Stage::Start, check: request }))
    }

    /// Returns `authorizer.requestResource`.
    pub(super) fn request_resource(&self) -> Val<'a> {
        self.next(Stage::Resource, self.check.clone())
    }

    /// Calls a method.
    pub(super) fn call(&self, name: &str, args: &[Val<'a>], budget: &mut Budget) -> EvalResult<'a> {
        budget.spend(args.iter().map(Val::weight).sum())?;
        let service_account = self.check.service_account.clone();
        match (&self.stage, name, args) {
            (Stage::Start, "serviceAccount", [Val::Text(namespace), Val::Text(name)]) => {
                self.service_account(namespace, name)
            }
            (Stage::Start, "path", [Val::Text(path)]) if path.trim().is_empty() => Err("path must not be empty".into()),
            (Stage::Start, "path", [Val::Text(path)]) => {
                let path = Some((**path).into());
                Ok(self.next(Stage::Path, AccessCheck { service_account, path, ..AccessCheck::default() }))
            }
            (Stage::Start, "group", [Val::Text(group)]) => {
                let group = (**group).into();
                Ok(self.next(Stage::Group, AccessCheck { service_account, group, ..AccessCheck::default() }))
            }
            (Stage::Resource | Stage::Path, "check", [Val::Text(verb)]) => {
                budget.spend(CHECK_COST)?;
                let (allowed, reason) = (self.authorize)(&AccessCheck { verb: (**verb).into(), ..self.check.clone() });
                Ok(self.next(Stage::Decided(allowed, reason.into()), AccessCheck::default()))
            }
            (Stage::Decided(allowed, _), "allowed", []) => Ok(Val::Bool(*allowed)),
            (Stage::Decided(_, reason), "reason", []) => Ok(Val::text(Rc::clone(reason))),
            // RBAC always reaches a decision.
            (Stage::Decided(..), "errored", []) => Ok(Val::Bool(false)),
            (Stage::Decided(..), "error", []) => Ok(Val::text("")),
            (_, _, [Val::Text(value)]) => self.narrow(name, value),
            _ => no_overload(),
        }
    }

    fn service_account(&self, namespace: &str, name: &str) -> EvalResult<'a> {
        if !names::dns_subdomain(name).is_empty() {
            return Err("Invalid service account name".into());
        }
        if !names::dns_label(namespace).is_empty() {
            return Err("Invalid service account namespace".into());
        }
        let service_account = Some((namespace.into(), name.into()));
        Ok(self.next(Stage::Start, AccessCheck { service_account, ..self.check.clone() }))
    }

    /// Sets one attribute of a resource check.
    fn narrow(&self, attribute: &str, value: &str) -> EvalResult<'a> {
        let mut check = self.check.clone();
        match (&self.stage, attribute) {
            (Stage::Group, "resource") if value.trim().is_empty() => return Err("resource must not be empty".into()),
            (Stage::Group, "resource") => check.resource = value.into(),
            (Stage::Resource, "subresource") => check.subresource = value.into(),
            (Stage::Resource, "namespace") => check.namespace = value.into(),
            (Stage::Resource, "name") => check.name = value.into(),
            // RBAC rules have no selectors, so a narrower question has the same answer.
            (Stage::Resource, "fieldSelector" | "labelSelector") => {}
            _ => return no_overload(),
        }
        Ok(self.next(Stage::Resource, check))
    }

    fn next(&self, stage: Stage, check: AccessCheck) -> Val<'a> {
        Val::Authorizer(Rc::new(Self { authorize: self.authorize, stage, check }))
    }
}
