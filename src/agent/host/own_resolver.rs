//! A static binary looks names up by the code that it has. Else glibc would load the host's modules, which are of another version.

// No crate wraps this call.
#![allow(unsafe_code)]

use std::ffi::{c_char, c_int};

unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Has only `/etc/hosts` and DNS asked. To be called while there is one thread.
pub fn choose() {
    // SAFETY: both are texts that end with a zero, and last.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}
