//! Packs the program's relocations, which otherwise stay resident with a megabyte.

use std::env::var;
use std::process::Command;

/// The first glibc that loads such a program.
const GLIBC_MIN: (u32, u32) = (2, 36);

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_native = ["HOST", "TARGET"]
        .iter()
        .all(|name| var(name).is_ok_and(|triple| triple == "x86_64-unknown-linux-gnu"));
    if is_native && glibc() >= Some(GLIBC_MIN) {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
}

fn glibc() -> Option<(u32, u32)> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let (major, minor) = text.trim().strip_prefix("glibc ")?.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}
