//! Reserves the objects of git sources. They name the user whose rights apply, so writing one is impersonation.

use skein_auth::trust::User;
use skein_insight::why::is_of_source;
use skein_object::Key;

use crate::serving::status::Status;

/// Checks that `user` may create, change or delete the object at `key`. Built-in controllers do not come here.
///
/// # Errors
/// 403 for an object of a source, unless the user is an administrator.
pub fn check(user: &User, key: &Key) -> Result<(), Status> {
    if is_of_source(key) && !user.is_admin() {
        return Err(Status::forbidden(key, "only system:masters may write the objects of sources: use `agent sync`"));
    }
    Ok(())
}
