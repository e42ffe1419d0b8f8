//! Generates the messages between nodes, for the build script.
//!
//! The released types are exhaustive, so they come from a frozen subset of the schema. The current types are generated
//! only where the schema differs from that subset; everywhere else, both paths name one Rust type. Services are generated twice,
//! because the semver check takes a trait with a hidden path for sealed.

mod standby;
mod subset;

use std::path::PathBuf;
use std::{env, fs};

use tonic_prost_build::{Builder, FileDescriptorSet, configure};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const PACKAGE: &str = ".nuthatch.cluster.v1.";

pub(crate) fn run() -> Result<()> {
    let current = parse(&["cluster.proto", "inspect.proto", "forwarding.proto"])?;
    let released = subset::released(&current);
    let mut builder = configure();
    for name in subset::unchanged(&current, &released) {
        builder = builder.extern_path(format!("{PACKAGE}{name}"), format!("crate::rpc::{name}"));
    }
    generate("current", builder.bytes("."), current)?;
    generate("released", configure().bytes("."), released)?;
    standby::run()
}

fn parse(files: &[&str]) -> Result<FileDescriptorSet> {
    for file in files {
        println!("cargo::rerun-if-changed={file}");
    }
    Ok(protox::compile(files, ["."])?)
}

/// Writes the code to a folder of that name, and returns its path.
fn generate(name: &str, builder: Builder, schema: FileDescriptorSet) -> Result<PathBuf> {
    let folder = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?).join(name);
    fs::create_dir_all(&folder)?;
    builder.out_dir(&folder).compile_fds(schema)?;
    Ok(folder)
}
