//! Restricts a static binary to glibc's built-in name resolution. Otherwise glibc would load the host's NSS modules,
//! which belong to another version.

// No crate wraps this call.
#![allow(unsafe_code)]

use std::ffi::{c_char, c_int};

unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Limits host lookups to `/etc/hosts` and DNS. Must be called while the process is single-threaded.
pub fn use_builtin_resolvers() {
    // SAFETY: both arguments are NUL-terminated strings with static lifetime.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}
