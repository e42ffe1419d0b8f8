//! Compiles the `.proto` files with protox, so that a fresh machine needs no system protoc.
//!
//! Without the feature `rpc` there is nothing to generate, and the compilers are not even dependencies: the client
//! crate stays light.

#[cfg(feature = "rpc")]
mod codegen;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "rpc")]
    codegen::run()?;
    Ok(())
}
