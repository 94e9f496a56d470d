//! Compiles Lua 5.1 from `lua-src`, with the change in `lua_hash.h`.
//!
//! mlua's `vendored` feature takes C flags only from Cargo's environment, and `cargo install --git`
//! does not read the repository's `.cargo/config.toml`.
//!
//! kvd enables that feature all the same. The alternative, mlua-sys's `external`, does not compile in
//! a program that enables `vendored` itself. The vendored copy is built, but never linked.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=lua_hash.h");
    include_hash_header();

    let mut build = lua_src::Build::new();
    // Otherwise Lua is built with API assertions, which its own pcall violates with many results.
    build.debug(false);
    // Lua is too slow to test with unless optimised.
    if env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        build.opt_level("1");
    }
    let lua = build.build(lua_src::Lua51);

    let directory = lua.lib_dir().display();
    println!("cargo::rustc-link-search=native={directory}");
    for library in lua.libs() {
        // mlua follows this crate on the linker's command line. All of Lua is defined by then, so the
        // linker takes nothing from mlua's copy.
        println!("cargo::rustc-link-lib=static:+whole-archive={library}");
    }
}

/// Adds `lua_hash.h` to the user's `CFLAGS`, because `lua_src::Build` has no method for flags.
#[expect(unsafe_code, reason = "no other thread reads the environment")]
fn include_hash_header() {
    let mut flags = env::var_os("CFLAGS").unwrap_or_default();
    // The path is relative to the package, because the flags are split at spaces.
    flags.push(" -I. -DLUA_USER_H=<lua_hash.h>");
    // SAFETY: the build script has started no other thread.
    unsafe { env::set_var("CFLAGS", flags) };
}
