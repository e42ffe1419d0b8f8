//! Compiles the interpreter; see `README.md`.

fn main() {
    println!("cargo::rerun-if-changed=interpreter.c");
    println!("cargo::rerun-if-changed=vendor");
    let mut build = cc::Build::new();
    // Tests spend their time here.
    if std::env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        build.opt_level(1);
    }
    // Lua checks for signed overflow after the fact, as in `unpack`. The compiler must not remove that (CVE-2025-46817).
    build.flag("-fwrapv");
    // On ARM, the compiler would fuse the multiplication and subtraction of `%`, which changes its result for large numbers.
    build.flag("-ffp-contract=off");
    build
        .file("interpreter.c")
        .include("vendor")
        .define("LUA_USE_POSIX", None)
        .warnings(false)
        .compile("nuthatch_interpreter");
}
