//! A future that runs on its owner's task, and also on a task of its own once another call waits for it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker, ready};

use futures_util::future::BoxFuture;

use crate::lock;

pub(super) trait Detach: Send + Sync {
    /// Makes the job progress whether or not its owner polls it.
    fn detach(self: Arc<Self>);
}

struct Shared<T> {
    future: Option<BoxFuture<'static, T>>,
    output: Option<T>,
    owner: Option<Waker>,
    driver: Option<Waker>,
}

impl<T: Send + 'static> Detach for Mutex<Shared<T>> {
    fn detach(self: Arc<Self>) {
        tokio::spawn(poll_fn(move |cx| {
            let mut shared = lock(&self);
            shared.driver = Some(cx.waker().clone());
            let Some(future) = &mut shared.future else { return Poll::Ready(()) };
            shared.output = Some(ready!(future.as_mut().poll(cx)));
            shared.future = None;
            if let Some(owner) = shared.owner.take() {
                owner.wake();
            }
            Poll::Ready(())
        }));
    }
}

/// Unlike an aborted task, it is cancelled at the moment that it is dropped.
pub(crate) struct Job<T>(Arc<Mutex<Shared<T>>>);

impl<T: Send + 'static> Job<T> {
    pub(super) fn new<F: Future<Output = T> + Send + 'static>(
        start: impl FnOnce(Weak<dyn Detach>) -> F,
    ) -> Self {
        let job = Arc::new(Mutex::new(Shared { future: None, output: None, owner: None, driver: None }));
        // A driver can start as soon as the job is known.
        lock(&job).future.get_or_insert_with(|| Box::pin(start(Arc::downgrade(&job) as Weak<dyn Detach>)));
        Self(job)
    }

    /// For an owner that is waiting, and has not polled the job.
    pub(crate) fn owned_by(self, owner: Option<Waker>) -> Self {
        lock(&self.0).owner = owner;
        self
    }
}

impl<T> Future for Job<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let mut shared = lock(&self.0);
        let Some(future) = &mut shared.future else {
            return shared.output.take().map_or(Poll::Pending, Poll::Ready);
        };
        if let Poll::Ready(output) = future.as_mut().poll(cx) {
            shared.future = None;
            return Poll::Ready(output);
        }
        shared.owner = Some(cx.waker().clone());
        // This poll has replaced the driver's waker wherever the future waits.
        if let Some(driver) = shared.driver.take() {
            driver.wake();
        }
        Poll::Pending
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        let mut shared = lock(&self.0);
        shared.future = None;
        if let Some(driver) = shared.driver.take() {
            driver.wake();
        }
    }
}
