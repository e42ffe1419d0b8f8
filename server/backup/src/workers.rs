//! Worker threads, and the runtime that does their IO.

use std::num::NonZeroUsize;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::{Builder, Runtime};

use crate::error::Error;

pub(crate) fn runtime() -> Result<Runtime, Error> {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().map_err(Error::Runtime)
}

/// Runs `work` on every item, `jobs` at a time. After the first error no further item is started.
pub(crate) fn try_for_each<T: Sync>(
    jobs: NonZeroUsize,
    items: &[T],
    work: impl Fn(&T) -> Result<(), Error> + Sync,
) -> Result<(), Error> {
    let (next, failure) = (AtomicUsize::new(0), OnceLock::new());
    std::thread::scope(|scope| {
        for _ in 0..jobs.get().min(items.len()) {
            scope.spawn(|| {
                while failure.get().is_none()
                    && let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed))
                {
                    if let Err(error) = work(item) {
                        failure.get_or_init(|| error);
                    }
                }
            });
        }
    });
    failure.into_inner().map_or(Ok(()), Err)
}
