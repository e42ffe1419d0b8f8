//! A value whose computation may block, refreshed on demand by a thread of its own.
//!
//! At most one refresh runs. The thread is detached, because a runtime would wait for it at exit.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout_at;

use super::clock;
use super::duty_cycle::DutyCycle;

/// Counted from the start of a refresh, so a blocked one delays only its first callers.
const WAIT: Duration = Duration::from_millis(250);

/// Bounds the cost of many callers. A value is reused until it has this age, and then for the pause that its refresh has earned.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reuse {
    pub(crate) age: Duration,
    pub(crate) duty: DutyCycle,
}

#[derive(Debug)]
pub(crate) struct Cached<T> {
    pub(crate) value: Arc<T>,
    /// When its refresh began.
    pub(crate) began: Instant,
    expires: Instant,
}

impl<T> Cached<T> {
    pub(crate) fn is_current(&self) -> bool {
        clock::monotonic() < self.expires
    }
}

#[derive(Debug)]
pub(crate) struct Background<T>(watch::Sender<State<T>>);

#[derive(Debug)]
struct State<T> {
    last: Option<Arc<Cached<T>>>,
    running_since: Option<Instant>,
}

impl<T> Default for Background<T> {
    fn default() -> Self {
        Self(watch::Sender::new(State { last: None, running_since: None }))
    }
}

impl<T: Send + Sync + 'static> Background<T> {
    /// Like [`Self::latest`], but waits briefly for the refresh.
    pub(crate) async fn get(
        &self,
        reuse: Reuse,
        refresh: impl FnOnce(Option<&T>) -> T + Send + 'static,
    ) -> Option<Arc<T>> {
        self.latest(reuse, refresh);
        let running_since = self.0.borrow().running_since;
        if let Some(began) = running_since {
            let mut state = self.0.subscribe();
            let _ = timeout_at((began + WAIT).into(), state.wait_for(|state| state.running_since.is_none()))
                .await;
        }
        self.0.borrow().last.as_ref().map(|last| Arc::clone(&last.value))
    }

    /// The last value. Unless that is current, it starts `refresh`, which receives it.
    pub(crate) fn latest(
        &self,
        reuse: Reuse,
        refresh: impl FnOnce(Option<&T>) -> T + Send + 'static,
    ) -> Option<Arc<Cached<T>>> {
        let began = clock::monotonic();
        let mut last = None;
        let is_due = self.0.send_if_modified(|state| {
            last.clone_from(&state.last);
            let is_due = state.running_since.is_none() && !last.as_deref().is_some_and(Cached::is_current);
            if is_due {
                state.running_since = Some(began);
            }
            is_due
        });
        if is_due {
            let shared = self.0.clone();
            let previous = last.clone();
            let spawned = thread::Builder::new().name("nuthatch-inspect".to_owned()).spawn(move || {
                let value = Arc::new(refresh(previous.as_ref().map(|previous| &*previous.value)));
                let took = began.elapsed();
                let expires = began + took.max(reuse.age) + reuse.duty.pause_after(took);
                shared.send_replace(State {
                    last: Some(Arc::new(Cached { value, began, expires })),
                    running_since: None,
                });
                super::allocator::before_thread_exit();
            });
            if spawned.is_err() {
                self.0.send_modify(|state| state.running_since = None);
            }
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const NEVER: Reuse = Reuse { age: Duration::ZERO, duty: DutyCycle::percent(100) };
    const ALWAYS: Reuse = Reuse { age: Duration::from_secs(3600), ..NEVER };

    async fn refreshed(background: &Background<u32>) -> Arc<Cached<u32>> {
        let mut state = background.0.subscribe();
        let state = state.wait_for(|state| state.running_since.is_none()).await.unwrap();
        state.last.clone().unwrap()
    }

    #[tokio::test]
    async fn a_blocked_refresh_neither_holds_callers_nor_is_repeated() {
        let (background, (release, released)) = (Background::default(), mpsc::channel());
        assert_eq!(background.get(NEVER, move |_| released.recv().unwrap()).await, None);
        assert_eq!(background.get(NEVER, |_| 2).await, None);
        release.send(1).unwrap();
        assert_eq!(*refreshed(&background).await.value, 1);
    }

    #[tokio::test]
    async fn only_an_expired_value_is_refreshed() {
        let background = Background::default();
        for (reuse, expected) in [(NEVER, 1), (ALWAYS, 2), (ALWAYS, 2)] {
            background.latest(reuse, |last| last.map_or(1, |last| last + 1));
            assert_eq!(*refreshed(&background).await.value, expected);
        }
    }
}
