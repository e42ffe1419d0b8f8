//! The progress bar. It is drawn on standard error, and only if that is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

const TEMPLATE: &str = "{prefix:10} [{wide_bar}] {bytes}/{total_bytes} {bytes_per_sec} {elapsed} {msg}";

/// A bar over `bytes` that disappears when it is dropped.
pub(crate) fn bar(phase: &'static str, bytes: u64) -> ProgressBar {
    let style = ProgressStyle::with_template(TEMPLATE).expect("the template is valid").progress_chars("=> ");
    let bar =
        ProgressBar::new(bytes).with_style(style).with_prefix(phase).with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
