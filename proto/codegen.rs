//! Generates the messages between nodes, for the build script.

use std::path::PathBuf;
use std::{env, fs};

use protox::prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use tonic_prost_build::{FileDescriptorSet, configure};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const STANDBY: &str = ".nuthatch.standby.v1.";

const STANDBY_DERIVES: [(&str, &[&str]); 2] = [
    ("#[derive(Eq)]", &["Ancestor", "Ancestry", "Lineage"]),
    ("#[derive(PartialOrd, Ord)]", &["Checkpoint", "EpochEntry", "Held", "Origin", "Position"]),
];

pub(crate) fn run() -> Result<()> {
    configure().bytes(".").compile_fds(parse(&["cluster.proto", "inspect.proto", "forwarding.proto"])?)?;
    generate_standby()
}

fn parse(files: &[&str]) -> Result<FileDescriptorSet> {
    for file in files {
        println!("cargo::rerun-if-changed={file}");
    }
    Ok(protox::compile(files, ["."])?)
}

/// Generates a macro, which the cluster crate expands: these messages are also the values of its state machines, and their
/// methods need its types.
fn generate_standby() -> Result<()> {
    let mut schema = parse(&["standby.proto"])?;
    let messages = schema.file.iter_mut().flat_map(|file| &mut file.message_type);
    for field in messages.flat_map(|message| &mut message.field) {
        // The keyword `optional` puts a field into a oneof of its own.
        if (field.r#type(), field.label(), field.oneof_index) == (Type::Message, Label::Optional, None) {
            field.set_label(Label::Required);
        }
    }
    let mut builder = configure()
        .bytes(format!("{STANDBY}Frame.piece"))
        .boxed(format!("{STANDBY}Frame.body.batch"))
        .extern_path(format!("{STANDBY}State"), "State");
    for (attribute, names) in STANDBY_DERIVES {
        for name in names {
            builder = builder.type_attribute(format!("{STANDBY}{name}"), attribute);
        }
    }
    builder.compile_fds(schema)?;
    let folder = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let code = fs::read_to_string(folder.join("nuthatch.standby.v1.rs"))?;
    let head = "/// Declares the messages of `standby.proto`.\n#[macro_export] macro_rules! standby_messages";
    Ok(fs::write(folder.join("standby_messages.rs"), format!("{head} {{ () => {{\n{code}\n}} }}\n"))?)
}
