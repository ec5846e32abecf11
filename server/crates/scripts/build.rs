//! Compiles Lua 5.1.

#![expect(unsafe_code, reason = "compiler flags reach lua-src only through the environment")]

use std::env;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    // Lua 5.1 relies on signed overflow wrapping, for example in `unpack` and table lookups.
    // Without this flag the compiler removes those range checks (CVE-2025-46817).
    let flags = format!("{} -fwrapv", env::var("CFLAGS").unwrap_or_default());
    // SAFETY: no other thread exists yet.
    unsafe { env::set_var("CFLAGS", flags) };
    // Builds with debug assertions also check each use of the C API.
    let checks_api = env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some();
    let mut build = lua_src::Build::new();
    // Optimise in every profile, so that tests exercise the optimised code.
    if env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        build.opt_level("2");
    }
    build.debug(checks_api).build(lua_src::Lua51).print_cargo_metadata();
}
