//! The `authentication.k8s.io/v1` UserInfo, as reviews, admission requests and audit events show it.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use skein_auth::trust::User;

/// The UserInfo of a [`User`].
#[derive(Serialize)]
pub struct UserInfo<'a> {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    extra: &'a BTreeMap<String, Vec<String>>,
    groups: &'a [String],
    #[serde(skip_serializing_if = "str::is_empty")]
    uid: &'a str,
    username: &'a str,
}

impl<'a> From<&'a User> for UserInfo<'a> {
    fn from(user: &'a User) -> Self {
        Self { extra: &user.extra, groups: &user.groups, uid: &user.uid, username: &user.name }
    }
}

/// Returns the [`UserInfo`] of `user` as JSON.
pub fn user_info(user: &User) -> Value {
    json!(UserInfo::from(user))
}
