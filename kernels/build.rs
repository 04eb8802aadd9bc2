//! This build script makes the CUDA bindings (`cust`) linkable without a CUDA toolkit. See
//! `driver/forward.c`.

fn main() {
    println!("cargo:rerun-if-changed=driver");
    if std::env::var_os("CARGO_FEATURE_CUDA").is_none() {
        return;
    }
    // The whole archive is linked so that its functions are defined before the linker reaches cust.
    // A real libcuda on the search path is then not needed, and does not become a dependency of the
    // binary.
    cc::Build::new().file("driver/forward.c").cargo_metadata(false).compile("matrixai_cuda");
    let out = std::env::var("OUT_DIR").unwrap_or_default();
    println!("cargo:rustc-link-search=native={out}");
    println!("cargo:rustc-link-lib=static:+whole-archive=matrixai_cuda");
    // cust_raw links against a library named "cuda", so an empty one is provided.
    println!("cargo:rustc-link-search=native={}/driver/lib64", env!("CARGO_MANIFEST_DIR"));
}
