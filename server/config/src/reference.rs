//! The options for people: the text of `--help`, and docs/reference/OPTIONS.md.
//!
//! Both are written from the table alone. The file is checked by a test, which also writes it anew when it is run with
//! `NUTHATCH_UPDATE_DOCS=1`.

use crate::kind::Kind;
use crate::options::protections;
use crate::options::{self, Change, Effect, OptionSpec, consequences};

fn works(spec: &OptionSpec) -> bool {
    spec.effect == Effect::Works
}

/// The options that do something, for `--help`.
#[must_use]
pub fn help() -> String {
    let lines = options::all().filter(|spec| works(spec)).map(|spec| {
        let default = if spec.default.is_empty() { "\"\"" } else { spec.default };
        format!("  --{} (default: {default})\n        {}\n", spec.name, spec.doc)
    });
    lines.collect()
}

fn in_quotes(words: &[&str]) -> String {
    words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ")
}

/// The values of an option, in words.
pub(crate) fn values(kind: Kind) -> String {
    match kind {
        Kind::Bool => "`yes`, `no`".to_owned(),
        Kind::Integer(min, max) if max >= i64::MAX as u64 => format!("a number from {min}"),
        Kind::Hertz => "a number, 1 to 500".to_owned(),
        Kind::Integer(min, max) => format!("a number, {min} to {max}"),
        Kind::Memory(_) => "bytes, with `kb`, `mb`, `gb`".to_owned(),
        Kind::MemoryWithin(min, max) => format!("bytes, {}kb to {}mb", min >> 10, max >> 20),
        Kind::Probability => "a number between 0 and 1".to_owned(),
        Kind::Word(words) => in_quotes(words),
        Kind::Text | Kind::Label => "text".to_owned(),
        Kind::Endpoint => "`host:port`".to_owned(),
        Kind::FileName => "a file name".to_owned(),
        Kind::Directory => "an existing directory".to_owned(),
        Kind::Words => "words".to_owned(),
        Kind::Addresses => "addresses".to_owned(),
        Kind::Flags(words) => format!("one or more of {}", in_quotes(words)),
        Kind::MemoryOrPercent | Kind::MemoryOrShare => "bytes such as `512mb`, or a percentage".to_owned(),
        Kind::MemoryOrAuto(least) => {
            format!("`auto`, 0, or bytes such as `512mb`, at least {}mb", least >> 20)
        }
        Kind::Percentiles => "numbers, 0 to 100".to_owned(),
        Kind::OomScores => "three numbers, -2000 to 2000".to_owned(),
        Kind::PerDatabase(kind) => format!("`database value` ..., each value: {}", values(*kind)),
        Kind::PerUser => "`user number` ...".to_owned(),
        Kind::Save => "`seconds changes` ...".to_owned(),
        Kind::NoticeClasses => "letters".to_owned(),
        Kind::OutputLimits => "`class hard soft seconds` ...".to_owned(),
        Kind::Title => "text with variables such as `{port}`".to_owned(),
    }
}

/// All options, as docs/reference/OPTIONS.md has them.
#[must_use]
pub fn markdown() -> String {
    let mut text = String::from(
        "# Options\n\n<!-- Generated from the option table by `just docs`. -->\n\nSet an option with \
         a line `option value` in the configuration file (redis.conf syntax), or override it with \
         `--option value` on the command line. `CONFIG SET` cannot change options marked \"at \
         start\".\n\n| Option | Values | Default | Changes | Description |\n|---|---|---|---|---|\n",
    );
    for spec in options::all().filter(|spec| works(spec)) {
        let default = if spec.default.is_empty() { String::new() } else { format!("`{}`", spec.default) };
        let change = match spec.change {
            // The default user carries `requirepass` to all members.
            Change::Anytime if spec.is_shared() || spec == option!("requirepass") => "any time",
            Change::Anytime => "any time, per machine",
            Change::Protected => "any time, protected",
            Change::Together => "any time, for the whole cluster",
            Change::Alone => "any time; in a cluster at start",
            Change::Restart | Change::AtStart => "at start",
        };
        let (name, values, doc) = (spec.name, values(spec.kind), spec.doc);
        text.push_str(&format!("| `{name}` | {values} | {default} | {change} | {doc} |\n"));
    }
    text.push_str(
        "\n## Redis options that are refused\n\nThese protect data or access in Redis or Valkey. Any value but the default \
         stops the start, and `CONFIG SET` refuses it.\n\n| Option | Reason |\n|---|---|\n",
    );
    for (spec, remedy) in protections::REFUSED {
        text.push_str(&format!("| `{}` | {remedy} |\n", spec.name));
    }
    text.push_str(
        "\n## Redis options without effect\n\nThe node accepts these and returns them from `CONFIG GET`. When one \
         differs from its default, the node logs a warning, at startup and at `CONFIG SET`.\n\n\
         | Option | Consequence |\n|---|---|\n",
    );
    for (names, consequence) in consequences::CONSEQUENCES {
        text.push_str(&format!("| {} | {consequence}. |\n", in_quotes(names)));
    }
    text.push_str("\nThe others only tune or debug Redis: ");
    let is_listed = |spec: &OptionSpec| {
        consequences::of(spec.name).is_some() || protections::REFUSED.iter().any(|(other, _)| *other == spec)
    };
    let kept = options::all().filter(|spec| !works(spec) && !is_listed(spec));
    text.push_str(&in_quotes(&kept.map(|spec| spec.name).collect::<Vec<_>>()));
    text.push_str(".\n");
    text
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn options_md_is_what_the_table_says() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/OPTIONS.md");
        if std::env::var_os("NUTHATCH_UPDATE_DOCS").is_some() {
            std::fs::write(&path, markdown()).expect("written");
        }
        let text = std::fs::read_to_string(&path).expect("docs/reference/OPTIONS.md");
        assert!(text == markdown(), "docs/reference/OPTIONS.md is out of date: see its first lines");
    }

    #[test]
    fn help_names_what_works() {
        assert!(help().contains("--maxclients (default: 10000)") && !help().contains("hz"));
    }
}
