//! Waiting for the cluster, with a progress bar on standard error if that is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use tokio::time::{Instant, sleep};

use crate::Error;
use crate::output::printable;

pub(crate) const EXIT_HELP: &str =
    "Exit status: 0 done, 1 error, 4 timed out while the cluster keeps working.";

const TEMPLATE: &str = "{prefix} [{bar:30}] {pos}/{len} slots {elapsed} {wide_msg}";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(crate) struct Wait {
    /// Only show what would be done
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Stop waiting after this long without progress
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    timeout: u64,
}

/// Unfinished work.
pub(crate) struct Pending {
    pub(crate) slots: usize,
    /// What holds it up, or empty.
    pub(crate) reason: String,
}

impl Wait {
    /// Polls until nothing is pending. Transient errors count as a lack of progress.
    pub(crate) async fn until_done(
        &self,
        label: &'static str,
        slots: usize,
        mut poll: impl AsyncFnMut() -> Result<Option<Pending>, Error>,
    ) -> Result<(), Error> {
        let style =
            ProgressStyle::with_template(TEMPLATE).expect("the template is valid").progress_chars("=> ");
        let bar = ProgressBar::new(slots as u64).with_style(style).with_prefix(label);
        let bar = bar.with_finish(ProgressFinish::AndClear);
        let (mut left, mut progressed) = (slots, Instant::now());
        loop {
            let pending = match poll().await {
                Ok(None) => return Ok(()),
                Ok(Some(pending)) => pending,
                Err(error) if error.is_transient() => Pending { slots: left, reason: error.to_string() },
                Err(error) => return Err(error),
            };
            if pending.slots < left {
                progressed = Instant::now();
            }
            left = pending.slots;
            let reason = printable(&pending.reason);
            if progressed.elapsed().as_secs() >= self.timeout {
                let separator = if reason.is_empty() { "" } else { "; " };
                let state = format!("{left} slots are left{separator}{reason}");
                return Err(Error::Stalled { seconds: self.timeout, state });
            }
            bar.set_position(slots.saturating_sub(left) as u64);
            bar.set_message(reason);
            sleep(POLL_INTERVAL).await;
        }
    }
}
