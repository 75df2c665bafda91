//! Lookups by the C library, without NSS modules.
//!
//! `/etc/nsswitch.conf` lists NSS modules, such as `resolve` for hosts or `systemd` for users. A module needs the exact
//! C library that it was built for. A static binary contains a different C library, and can crash while loading the
//! module. So only the built-in `files` and `dns` are used. `docs/design/static-binary.md` covers the other databases.

/// Keeps this process from loading modules when it looks up a host or a user, whatever `/etc/nsswitch.conf` says. Call
/// it before the process starts threads.
pub fn disable_nss_modules() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        // Dependencies look up users through `std::env::home_dir`.
        for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
            // SAFETY: both arguments are static C strings. The call fails only when out of memory, and then changes
            // nothing.
            unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        }
    }
}
