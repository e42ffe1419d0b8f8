//! A value whose computation may block, refreshed on demand by a thread of its own.
//!
//! At most one refresh runs. Callers wait briefly for it and otherwise get the previous value. The thread is detached,
//! because a runtime would wait for it at exit.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// A younger value is reused, which bounds the cost of many callers.
const MAX_AGE: Duration = Duration::from_millis(500);
/// Counted from the start of a refresh, so a blocked one delays only its first callers.
const WAIT: Duration = Duration::from_millis(250);

pub(crate) struct Background<T>(watch::Sender<State<T>>);

struct State<T> {
    value: Option<Arc<T>>,
    started: Option<Instant>,
    is_running: bool,
}

impl<T> Default for Background<T> {
    fn default() -> Self {
        Self(watch::Sender::new(State { value: None, started: None, is_running: false }))
    }
}

impl<T: Send + Sync + 'static> Background<T> {
    /// `refresh` receives the previous value.
    pub(crate) async fn get(&self, refresh: impl FnOnce(Option<&T>) -> T + Send + 'static) -> Option<Arc<T>> {
        self.latest(refresh);
        let deadline = self.0.borrow().started? + WAIT;
        let _ = timeout_at(deadline, self.0.subscribe().wait_for(|state| !state.is_running)).await;
        self.0.borrow().value.clone()
    }

    /// Like [`Self::get`], but does not wait for the refresh.
    pub(crate) fn latest(&self, refresh: impl FnOnce(Option<&T>) -> T + Send + 'static) -> Option<Arc<T>> {
        let is_due = self.0.send_if_modified(|state| {
            let is_due =
                !state.is_running && state.started.is_none_or(|started| started.elapsed() >= MAX_AGE);
            if is_due {
                (state.is_running, state.started) = (true, Some(Instant::now()));
            }
            is_due
        });
        if is_due {
            self.start(refresh);
        }
        self.0.borrow().value.clone()
    }

    fn start(&self, refresh: impl FnOnce(Option<&T>) -> T + Send + 'static) {
        let (shared, previous) = (self.0.clone(), self.0.borrow().value.clone());
        let spawned = thread::Builder::new().name("nuthatch-inspect".to_owned()).spawn(move || {
            let value = Arc::new(refresh(previous.as_deref()));
            shared.send_modify(|state| (state.value, state.is_running) = (Some(value), false));
        });
        if spawned.is_err() {
            self.0.send_modify(|state| state.is_running = false);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_blocked_refresh_neither_holds_callers_nor_is_repeated() {
        let (background, (release, released)) = (Background::default(), mpsc::channel());
        assert_eq!(background.get(move |_| released.recv().unwrap()).await, None);
        assert_eq!(background.get(|_| 2).await, None);
        release.send(1).unwrap();
        let value = background.0.subscribe().wait_for(|state| !state.is_running).await.unwrap().value.clone();
        assert_eq!(value.as_deref(), Some(&1));
    }
}
