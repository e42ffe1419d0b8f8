//! Scoped worker threads with short queues, so that reading stays only a few megabytes ahead of inserting.
//!
//! A worker stops at its first error, which then fails the producer's next send to it.

use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use crate::error::Problem;

const QUEUE_LEN: usize = 2;

pub(super) struct Workers<T> {
    /// `None` only fills a queue.
    queues: Vec<SyncSender<Option<T>>>,
    next: usize,
}

impl<T> Workers<T> {
    /// Hands a job to the workers in rotation.
    pub(super) fn send_to_next(&mut self, job: T) -> io::Result<()> {
        let worker = self.next;
        self.next = (worker + 1) % self.queues.len();
        self.send_to(worker, job)
    }

    pub(super) fn send_to(&self, worker: usize, job: T) -> io::Result<()> {
        self.send(worker, Some(job))
    }

    /// Waits until a worker has done its jobs: only then can it take more than its queue holds.
    pub(super) fn wait_for(&self, worker: usize) -> io::Result<()> {
        (0..=QUEUE_LEN).try_for_each(|_| self.send(worker, None))
    }

    fn send(&self, worker: usize, job: Option<T>) -> io::Result<()> {
        self.queues[worker].send(job).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Runs `produce` here and `work` on `count` threads. A worker's error comes first: it is earlier in the file.
pub(super) fn run<T: Send>(
    count: usize,
    work: impl Fn(T) -> Result<(), Problem> + Sync,
    produce: impl FnOnce(&mut Workers<T>) -> Result<(), Problem>,
) -> Result<(), Problem> {
    thread::scope(|scope| {
        let (mut workers, mut threads) = (Workers { queues: Vec::new(), next: 0 }, Vec::new());
        for _ in 0..count.max(1) {
            let (queue, jobs) = sync_channel::<Option<T>>(QUEUE_LEN);
            let builder = thread::Builder::new().name("nuthatch-load".to_owned());
            threads.push(builder.spawn_scoped(scope, || jobs.into_iter().flatten().try_for_each(&work))?);
            workers.queues.push(queue);
        }
        let produced = produce(&mut workers);
        drop(workers);
        for thread in threads {
            thread.join().map_err(|_| io::Error::other("a loader thread panicked"))??;
        }
        produced
    })
}
