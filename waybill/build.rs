//! Passes on the level of optimisation, which only a build script can read.

fn main() {
    let level = std::env::var("OPT_LEVEL").unwrap_or_default();
    println!("cargo::rustc-env=WAYBILL_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
