//! The `authentication.k8s.io/v1` UserInfo, as reviews, admission requests and audit events show it.

use serde_json::{Value, json};

use skein_auth::trust::User;

/// Returns the UserInfo of `user`, without an empty `uid` or `extra`.
pub fn user_info(user: &User) -> Value {
    let mut info = json!({"username": user.name, "groups": user.groups});
    if !user.uid.is_empty() {
        info["uid"] = user.uid.clone().into();
    }
    if !user.extra.is_empty() {
        info["extra"] = json!(user.extra);
    }
    info
}
