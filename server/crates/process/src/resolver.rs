//! Host name resolution in a statically linked binary.

#![expect(unsafe_code, reason = "no crate wraps this function of glibc")]

/// Restricts a static binary to `/etc/hosts` and DNS, which glibc has built in. Other sources in
/// `nsswitch.conf` are shared libraries of the host's glibc, which can crash a different one.
pub fn use_built_in_sources() {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static") {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }
        // SAFETY: both arguments are static strings that end with a zero byte.
        let status = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
        assert_eq!(status, 0, "glibc knows this database and these sources");
    }
}
