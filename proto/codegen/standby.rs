//! Generates `standby.proto` as a macro, which the cluster crate expands.
//!
//! These messages are also the values of the standby's state machines, and their methods need that crate's types. They
//! need no frozen copy: only the fields and traits that are listed here are public, so the messages can grow.

use std::fs;

use protox::prost_reflect::prost_types::field_descriptor_proto::{Label, Type};

use super::{Result, generate, parse};

const PACKAGE: &str = ".nuthatch.standby.v1.";

const PUBLIC_FIELDS: [(&str, &[&str]); 6] = [
    ("Batch", &["position", "time", "wall_offset", "behind", "clock", "echo"]),
    ("Checkpoint", &["pair", "state", "source", "offset", "generation", "time", "demotion"]),
    ("Frame", &["body"]),
    ("Hello", &["version", "pair", "generation", "shard", "fences", "wants_indexes"]),
    ("Map", &["seeds"]),
    ("Position", &["shard", "history", "epoch", "offset"]),
];

const ATTRIBUTES: [(&str, &[&str]); 3] = [
    ("#[derive(Eq)]", &["Ancestor", "Ancestry", "Lineage", "Slots"]),
    ("#[derive(Copy, Eq, PartialOrd, Ord)]", &["Checkpoint", "EpochEntry", "Held", "Origin", "Position"]),
    ("#[non_exhaustive]", &["Checkpoint", "Frame.body", "Hello", "Position"]),
];

pub(super) fn run() -> Result<()> {
    let mut schema = parse(&["standby.proto"])?;
    let messages = schema.file.iter_mut().flat_map(|file| &mut file.message_type);
    for field in messages.flat_map(|message| &mut message.field) {
        // The keyword `optional` puts a field into a oneof of its own.
        if (field.r#type(), field.label(), field.oneof_index) == (Type::Message, Label::Optional, None) {
            field.set_label(Label::Required);
        }
    }
    let mut builder = tonic_prost_build::configure()
        .bytes(format!("{PACKAGE}Frame.piece"))
        .boxed(format!("{PACKAGE}Frame.body.batch"))
        .extern_path(format!("{PACKAGE}State"), "State");
    for (attribute, names) in ATTRIBUTES {
        for name in names {
            builder = builder.type_attribute(format!("{PACKAGE}{name}"), attribute);
        }
    }
    let folder = generate("standby", builder, schema)?;
    let code = restrict(&fs::read_to_string(folder.join("nuthatch.standby.v1.rs"))?);
    let head = "#[doc(hidden)] #[macro_export] macro_rules! __standby_messages";
    Ok(fs::write(folder.join("macro.rs"), format!("{head} {{ () => {{\n{code}\n}} }}\n"))?)
}

/// Prost has no option for private fields, and derives whatever the present fields allow.
fn restrict(code: &str) -> String {
    let mut public: &[&str] = &[];
    let mut lines = Vec::new();
    for line in code.lines() {
        if let Some(name) = line.strip_prefix("pub struct ").and_then(|rest| rest.split(' ').next()) {
            public = PUBLIC_FIELDS.iter().find(|(known, _)| *known == name).map_or(&[], |(_, fields)| fields);
        }
        let field = line.strip_prefix("    pub ").and_then(|rest| rest.split_once(':'));
        lines.push(if field.is_some_and(|(name, _)| !name.contains(' ') && !public.contains(&name)) {
            line.replacen("pub", "pub(crate)", 1)
        } else if line.ends_with("::prost::Message)]") || line.ends_with("::prost::Oneof)]") {
            line.replace(" Copy,", "").replace(" Eq, Hash,", "")
        } else {
            line.to_owned()
        });
    }
    lines.join("\n")
}
