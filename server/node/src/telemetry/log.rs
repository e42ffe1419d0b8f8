//! The log: one line per event, to the standard output or a file.
//!
//! Levels are Redis's, mapped onto tracing's: `debug` shows everything of ours, `notice` what an operator wants to
//! read, and libraries are heard from `warning` on.

mod file;
mod format;

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

use nuthatch_config::{Config, LogFormat, LogLevel};
use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter, layer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::{LookupSpan, Registry};
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

use self::file::LogFile;
use self::format::Line;
use crate::sys::clock;

static LEVEL: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();
static FORMAT: Mutex<LogFormat> = Mutex::new(LogFormat::Legacy);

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
        Some(path) => init(level, std::sync::Mutex::new(LogFile::open(path)?)),
        None => init(level, io::stdout),
    }
    Ok(())
}

fn init(level: LogLevel, writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static) {
    let (filter, handle) = reload::Layer::new(filter(level));
    let lines = layer().event_format(Lines).with_writer(writer);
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

pub(crate) fn set_format(format: LogFormat) {
    *FORMAT.lock() = format;
}

static HIDES_USER_DATA: AtomicBool = AtomicBool::new(true);

pub(crate) fn hide_user_data(hides: bool) {
    HIDES_USER_DATA.store(hides, Ordering::Relaxed);
}

/// What the log may show of a text that can contain keys or values.
pub(crate) fn user_data(text: &dyn fmt::Display) -> String {
    if HIDES_USER_DATA.load(Ordering::Relaxed) {
        "*redacted* (hide-user-data-from-log)".to_owned()
    } else {
        text.to_string()
    }
}

/// Warns that an option is ignored, with the consequence if it does more than tune Redis.
pub(crate) fn no_effect(option: &str) {
    match Config::consequence(option) {
        Some(consequence) => tracing::warn!(option, "This Redis option has no effect. {consequence}"),
        None => tracing::warn!(option, "This Redis option has no effect"),
    }
}

/// Formats events as `log-format` says.
struct Lines;

impl<S, N> FormatEvent<S, N> for Lines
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
        let time = humantime::format_rfc3339_millis(UNIX_EPOCH + clock::wall());
        let mut line = Line::default();
        event.record(&mut line);
        let format = *FORMAT.lock();
        line.write(format, time, level, &mut out)
    }
}

/// The lines that `work` logs on this thread, without time and process ID.
#[cfg(test)]
pub(crate) fn capture(work: impl FnOnce()) -> Vec<String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let lines = layer().event_format(Lines).with_writer(file.reopen().expect("it exists"));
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
