//! Tells the code whether the build contains the coordinator, and sets the size of the stack.

use std::env;

/// The size of the main thread's stack on Linux. That of Windows is 1 or 2 MiB by default, which
/// the definition of the command line and the futures of the subcommands overflow.
const STACK_BYTES: u32 = 8 << 20;

#[allow(clippy::print_stdout)]
fn main() {
    let is = |name: &str, value: &str| env::var(name).is_ok_and(|found| found == value);
    println!("cargo::rerun-if-changed=build.rs");
    // `cfg(coordinator)` acts as a feature. A real one could not depend on the target.
    println!("cargo::rustc-check-cfg=cfg(coordinator)");
    if is("CARGO_FEATURE_SERVERS", "1") && is("CARGO_CFG_TARGET_OS", "linux") {
        println!("cargo::rustc-cfg=coordinator");
    }
    if is("CARGO_CFG_TARGET_OS", "windows") {
        let option = if is("CARGO_CFG_TARGET_ENV", "msvc") { "/STACK:" } else { "-Wl,--stack," };
        println!("cargo::rustc-link-arg-bins={option}{STACK_BYTES}");
    }
}
