//! Passes the optimization level to `version.rs`. Cargo reports it only to build scripts.

fn main() {
    let level = std::env::var("OPT_LEVEL").expect("cargo sets OPT_LEVEL");
    println!("cargo::rustc-env=TREFOIL_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
