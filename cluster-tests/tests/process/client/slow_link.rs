//! A relay that delays one chosen request or reply. It delivers a request even after its connection was closed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nuthatch_client::{Builder, Client};
use nuthatch_harness::{Relay, Server, Shaper};
use parking_lot::Mutex;

/// The text of the next chunk to delay, and for how long.
type Rule = Arc<Mutex<Option<(&'static str, Duration)>>>;

struct Delay {
    rule: Rule,
    pause: Mutex<Duration>,
}

impl Shaper for Delay {
    fn inspect(&self, chunk: &[u8]) {
        let is_marked = |text: &str| chunk.windows(text.len()).any(|window| window == text.as_bytes());
        if let Some((_, pause)) = self.rule.lock().take_if(|(text, _)| is_marked(text)) {
            *self.pause.lock() = pause;
        }
    }

    async fn hold(&self, _: usize, _: Instant) -> bool {
        let pause = std::mem::take(&mut *self.pause.lock());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        true
    }
}

pub(super) struct SlowLink {
    pub(super) relay: Relay,
    rule: Rule,
}

impl SlowLink {
    pub(super) fn to(server: &Server) -> Self {
        let rule = Rule::default();
        let shared = Arc::clone(&rule);
        let delay = move || Delay { rule: Arc::clone(&shared), pause: Mutex::default() };
        let relay = Relay::shaped(([127, 0, 0, 1], 0).into(), server.address(), move |_| [delay(), delay()]);
        Self { relay: relay.expect("a port is free"), rule }
    }

    /// With the default timeouts.
    pub(super) fn builder(&self) -> Builder {
        Client::builder([self.relay.address().to_string()])
    }

    pub(super) async fn await_delay(&self) {
        super::eventually("the text comes", async || self.rule.lock().is_none()).await;
    }

    pub(super) fn delay(&self, text: &'static str, pause: Duration) {
        assert_eq!(self.rule.lock().replace((text, pause)), None, "the last text never came");
    }
}
