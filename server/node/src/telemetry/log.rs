//! The log: one line per event, `2026-11-22T14:11:54.591Z 4711 notice Message field=value`, to the standard output or a file.
//!
//! Levels are Redis's, mapped onto tracing's: `debug` shows everything of ours, `notice` what an operator wants to
//! read, and libraries are heard from `warning` on.

use std::fmt;
use std::fs::OpenOptions;
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::time::UNIX_EPOCH;

use nuthatch_config::LogLevel;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter, layer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::{LookupSpan, Registry};
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

use super::escape::Escaped;
use crate::sys::clock;

static LEVEL: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

fn filter(level: LogLevel) -> Targets {
    let ours = match level {
        LogLevel::Debug => LevelFilter::TRACE,
        LogLevel::Verbose => LevelFilter::DEBUG,
        LogLevel::Notice => LevelFilter::INFO,
        LogLevel::Warning => LevelFilter::WARN,
        LogLevel::Nothing => LevelFilter::OFF,
    };
    Targets::new().with_default(ours.min(LevelFilter::WARN)).with_target("nuthatch", ours)
}

/// Starts the log of the process. A second call changes nothing: there is one log.
pub(crate) fn start(level: LogLevel, file: Option<&Path>) -> io::Result<()> {
    match file {
        Some(path) => {
            let file = OpenOptions::new().create(true).append(true).open(path)?;
            init(level, std::sync::Mutex::new(file));
        }
        None => init(level, io::stdout),
    }
    Ok(())
}

fn init(level: LogLevel, writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static) {
    let (filter, handle) = reload::Layer::new(filter(level));
    let lines = layer().event_format(Plain).with_writer(writer);
    if tracing_subscriber::registry().with(filter).with(lines).try_init().is_ok() {
        // The first log is the only one, so nobody else has set this.
        let _ = LEVEL.set(handle);
    }
}

/// Changes the level.
pub(crate) fn set_level(level: LogLevel) {
    if let Some(handle) = LEVEL.get() {
        // Fails only if the log is gone.
        let _ = handle.reload(filter(level));
    }
}

/// The form of a line.
struct Plain;

impl<S, N> FormatEvent<S, N> for Plain
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let level = match *event.metadata().level() {
            Level::ERROR => "error",
            Level::WARN => "warning",
            Level::INFO => "notice",
            Level::DEBUG => "verbose",
            Level::TRACE => "debug",
        };
        let time = humantime::format_rfc3339_millis(UNIX_EPOCH + clock::since_epoch());
        let mut line = Line::default();
        event.record(&mut line);
        writeln!(out, "{time} {} {level} {}{}", std::process::id(), Escaped::new(line.message), line.fields)
    }
}

/// An event's message, and its other fields in logfmt.
#[derive(Default)]
struct Line {
    message: String,
    fields: String,
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            value.clone_into(&mut self.message);
            return;
        }
        let value = Escaped::with_delimiters(value, &['"', '\\']).to_string();
        let quote = if value.is_empty() || value.contains([' ', '=', '\\']) { "\"" } else { "" };
        self.fields.push_str(&format!(" {field}={quote}{value}{quote}"));
    }

    // Messages, numbers and `%` fields arrive here, and their Debug form is their Display form.
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

/// The lines that `work` logs on this thread, without time and process ID.
#[cfg(test)]
pub(crate) fn capture(work: impl FnOnce()) -> Vec<String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let lines = layer().event_format(Plain).with_writer(file.reopen().expect("it exists"));
    // With a single dispatcher, tracing lets another test's thread cache a call site as disabled.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    tracing::subscriber::with_default(tracing_subscriber::registry().with(lines), work);
    let text = std::fs::read_to_string(file.path()).expect("it is text");
    text.lines().map(|line| line.splitn(3, ' ').nth(2).expect("a whole line").to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_quoted_only_when_necessary() {
        let lines =
            capture(|| tracing::info!(keys = 3, path = "a/b", error = %"no space", user = "", "Failed"));
        assert_eq!(lines, [r#"notice Failed keys=3 path=a/b error="no space" user="""#]);
    }

    #[test]
    fn client_text_makes_no_line_and_stays_in_its_field() {
        let key = "a\r\nb\\\" c=d";
        assert_eq!(capture(|| tracing::warn!(%key, "Skipped")), [r#"warning Skipped key="a\r\nb\\\" c=d""#]);
        assert_eq!(capture(|| tracing::warn!("{key}")), [r#"warning a\r\nb\" c=d"#]);
    }
}
