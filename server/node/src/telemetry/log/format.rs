//! Renders an event as one line of plain text, logfmt or JSON.

use std::fmt::{self, Display, Write};

use nuthatch_config::LogFormat;
use tracing::field::{Field, Visit};

use crate::telemetry::escape::Escaped;

/// An event's message and its other fields.
#[derive(Default)]
pub(super) struct Line {
    message: String,
    fields: Vec<(&'static str, Value)>,
}

enum Value {
    Text(String),
    /// A number or a Boolean, which JSON does not quote.
    Literal(String),
}

impl Line {
    pub(super) fn write(
        self,
        format: LogFormat,
        time: impl Display,
        level: &str,
        out: &mut impl Write,
    ) -> fmt::Result {
        let pid = std::process::id();
        match format {
            LogFormat::Legacy => write!(out, "{time} {pid} {level} {}", Escaped::new(&self.message))?,
            LogFormat::Logfmt => {
                write!(out, "time={time} pid={pid} level={level} message={}", logfmt(&self.message))?
            }
            LogFormat::Json => {
                write!(
                    out,
                    r#"{{"time":"{time}","pid":{pid},"level":"{level}","message":{}"#,
                    quoted(&self.message)
                )?;
            }
        }
        for (name, value) in &self.fields {
            // A structured line must not repeat a key.
            let is_taken = format != LogFormat::Legacy && ["time", "pid", "level"].contains(name);
            let prefix = if is_taken { "event_" } else { "" };
            match (format == LogFormat::Json, value) {
                (true, Value::Text(text)) => write!(out, r#","{prefix}{name}":{}"#, quoted(text))?,
                (true, Value::Literal(text)) => write!(out, r#","{prefix}{name}":{text}"#)?,
                (false, Value::Text(text) | Value::Literal(text)) => {
                    write!(out, " {prefix}{name}={}", logfmt(text))?
                }
            }
        }
        out.write_str(if format == LogFormat::Json { "}\n" } else { "\n" })
    }

    fn literal(&mut self, field: &Field, value: impl Display) {
        self.fields.push((field.name(), Value::Literal(value.to_string())));
    }
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", Escaped::with_delimiters(text, &['"', '\\']))
}

fn logfmt(text: &str) -> String {
    let quoted = quoted(text);
    if text.is_empty() || quoted.contains([' ', '=', '\\']) { quoted } else { text.to_owned() }
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.message),
            name => self.fields.push((name, Value::Text(value.to_owned()))),
        }
    }

    // Messages and `%` fields arrive here, and their Debug form is their Display form.
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.literal(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.literal(field, value);
    }

    fn record_u128(&mut self, field: &Field, value: u128) {
        self.literal(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.literal(field, value);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn render(format: LogFormat, text: &str) -> String {
        let fields = vec![("key", Value::Text(text.to_owned())), ("pid", Value::Literal("7".to_owned()))];
        let mut out = String::new();
        Line { message: text.to_owned(), fields }.write(format, "T", "notice", &mut out).unwrap();
        out
    }

    #[test]
    fn logfmt_quotes_the_message() {
        let pid = std::process::id();
        let expected = format!("time=T pid={pid} level=notice message=\"a b\" key=\"a b\" event_pid=7\n");
        assert_eq!(render(LogFormat::Logfmt, "a b"), expected);
    }

    proptest! {
        #[test]
        fn any_text_survives_json_on_one_line(text in "(?s:.{0,20})") {
            let line = render(LogFormat::Json, &text);
            let parsed: serde_json::Value = serde_json::from_str(&line).unwrap();
            prop_assert_eq!([&parsed["message"], &parsed["key"]], [&text, &text]);
            prop_assert_eq!((line.lines().count(), parsed["event_pid"].as_u64()), (1, Some(7)));
        }
    }
}
