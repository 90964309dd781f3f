//! Has the linker put the functions of an idle agent side by side, so that fewer pages of the program are resident.

fn main() {
    println!("cargo::rerun-if-changed=link/order.ld");
    let variable = |name| std::env::var(name).unwrap_or_default();
    // GNU ld and lld know the script's INSERT. A linker of the user's choice (mold, gold) may not.
    let flags = variable("CARGO_ENCODED_RUSTFLAGS");
    let is_default_linker = variable("RUSTC_LINKER").is_empty()
        && !["fuse-ld", "ld-path", "linker"].iter().any(|flag| flags.contains(flag))
        && variable("MOLD_PATH").is_empty();
    if variable("PROFILE") == "release" && is_default_linker {
        println!("cargo::rustc-link-arg-bin=patroni=-T{}/link/order.ld", variable("CARGO_MANIFEST_DIR"));
    }
}
