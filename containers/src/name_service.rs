//! Hostname resolution by the C library, without NSS modules.
//!
//! `/etc/nsswitch.conf` lists the NSS modules for host lookups, such as `resolve` or `mdns4_minimal` on Fedora, Arch
//! and desktops. A module needs the exact C library that it was built for. A static binary contains a different C
//! library, and can crash while loading the module. So only the built-in `files` (`/etc/hosts`) and `dns` are used.

/// Keeps this process from loading modules when it looks up a host, whatever `/etc/nsswitch.conf` says. Call it
/// before the process starts threads.
pub fn disable_nss_modules() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        // SAFETY: both arguments are static C strings. The call fails only when out of memory, and then changes
        // nothing.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    }
}
