//! Links a debug build of `dfs` at a fixed address.
//!
//! The tests start it thousands of times, and relocating it takes a third of a short command's time.
//! A release build stays position-independent.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is = |name, value| std::env::var(name).as_deref() == Ok(value);
    if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
