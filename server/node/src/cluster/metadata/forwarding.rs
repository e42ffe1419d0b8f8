//! What the control plane keeps for forwarded requests.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::reattach::Attachments;
use crate::transport::direct::{Line, LinkId};

#[derive(Default)]
pub(crate) struct Forwarding {
    pub(crate) attachments: Arc<Attachments>,
    io_threads: Mutex<Vec<mpsc::Sender<(LinkId, Line)>>>,
}

impl Forwarding {
    /// Returns the links that the calling IO thread is to serve.
    pub(crate) fn add_io_thread(&self) -> mpsc::Receiver<(LinkId, Line)> {
        let (sender, links) = mpsc::channel(1);
        self.io_threads.lock().push(sender);
        links
    }

    /// A link goes to the thread of its predecessor, so that the two never run commands at the same time.
    pub(crate) async fn assign(&self, link: LinkId, line: Line) -> Option<()> {
        let threads = self.io_threads.lock().clone();
        let index = (usize::from(link.entry.0[0]) + usize::from(link.thread)).checked_rem(threads.len())?;
        threads[index].send((link, line)).await.ok()
    }
}
