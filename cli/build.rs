//! Links the executable of the tests at a fixed address.
//!
//! An unoptimised, position-independent executable has 750,000 relocations, which the loader applies at
//! every start, and the cluster tests start it thousands of times. The profiles `release` and `quick`
//! have no debug assertions, so their executables keep address space layout randomisation.

#[allow(clippy::print_stdout, reason = "Cargo reads a build script's instructions from its output")]
fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is = |name: &str, value: &str| std::env::var(name).is_ok_and(|found| found == value);
    let has_debug_assertions = std::env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some();
    if has_debug_assertions
        && is("CARGO_CFG_TARGET_OS", "linux")
        && is("CARGO_CFG_TARGET_ENV", "gnu")
    {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
