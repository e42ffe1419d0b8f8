//! The script cache, shared by all threads.
//!
//! Scripts from SCRIPT LOAD stay until SCRIPT FLUSH. Texts that came only with EVAL are bounded in number and bytes, and the
//! least recently used one is evicted: some applications generate a new text for every call.
//!
//! An interpreter that has compiled a script takes no lock to run it again: it checks and stamps the [`Source`] itself.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use nuthatch_proto::command_table::{Handler, ScriptCommand};
use nuthatch_proto::resp::Args;
use parking_lot::Mutex;

use crate::catalog::Functions;
use crate::running::Running;
use crate::source::{self, Digest, ScriptFlags, Source};

/// How many EVAL texts are cached, as in Valkey.
const EVAL_COUNT_MAX: usize = 500;
/// How many bytes they may take. The newest stays whatever its size.
const EVAL_BYTES_MAX: usize = 16 << 20;

/// How long a script stays in the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// Until SCRIPT FLUSH.
    Pinned,
    /// Until newer texts displace it.
    Evictable,
}

/// The scripts that the node knows.
#[derive(Debug, Default)]
pub struct Scripts {
    cache: Mutex<Cache>,
    /// The bytes of all interpreters' heaps.
    heaps: AtomicU64,
    /// The clock of the stamps: twice the number of scripts that were added.
    clock: AtomicU64,
    /// The scripts that run.
    pub running: Running,
    /// The function libraries, which SCRIPT FLUSH leaves alone.
    pub functions: Functions,
    /// The interpreter of the libraries that have state.
    pub stateful: crate::SharedVm,
    pub(crate) json: crate::cjson::Shared,
    /// Whether scripts may run what they may not (DEBUG SET-DISABLE-DENY-SCRIPTS).
    pub undenied: AtomicBool,
}

#[derive(Debug, Default)]
struct Cache {
    pinned: HashMap<Digest, Arc<Source>>,
    evictable: HashMap<Digest, Arc<Source>>,
    pinned_bytes: usize,
    evictable_bytes: usize,
    evicted: u64,
    flushed: u64,
}

impl Cache {
    fn remove_evictable(&mut self, digest: Digest) -> Option<Arc<Source>> {
        self.evictable.remove(&digest).inspect(|source| self.evictable_bytes -= source.bytes())
    }

    fn insert_evictable(&mut self, source: &Arc<Source>) {
        self.evictable_bytes += source.bytes();
        while !self.evictable.is_empty()
            && (self.evictable.len() >= EVAL_COUNT_MAX || self.evictable_bytes > EVAL_BYTES_MAX)
        {
            self.evict_oldest();
        }
        self.evictable.insert(source.digest, Arc::clone(source));
    }

    fn evict_oldest(&mut self) {
        if let Some(oldest) = self.evictable.values().min_by_key(|source| source.used.load(Relaxed)) {
            oldest.used.store(0, Relaxed);
            self.remove_evictable(oldest.digest);
            self.evicted += 1;
        }
    }
}

impl Scripts {
    /// A script, if it is known.
    pub fn get(&self, digest: Digest) -> Option<Arc<Source>> {
        let cache = self.cache.lock();
        cache.pinned.get(&digest).or_else(|| cache.evictable.get(&digest)).cloned()
    }

    /// Caches a script, or marks it as just used. Returns the copy that the cache has.
    pub fn keep(&self, source: Arc<Source>, retention: Retention) -> Arc<Source> {
        let (mut cache, digest) = (self.cache.lock(), source.digest);
        let known = cache.pinned.get(&digest).or_else(|| cache.evictable.get(&digest)).cloned();
        match (&known, retention) {
            (Some(_), Retention::Evictable) => {}
            (None, Retention::Evictable) => cache.insert_evictable(&source),
            (known, Retention::Pinned) => {
                cache.remove_evictable(digest);
                if cache.pinned.insert(digest, Arc::clone(known.as_ref().unwrap_or(&source))).is_none() {
                    cache.pinned_bytes += source.bytes();
                }
            }
        }
        let source = known.unwrap_or(source);
        source.used.store(self.clock.fetch_add(2, Relaxed) + 2, Relaxed);
        source
    }

    /// Marks a script as just used; `false` if it is no longer in the cache. Writes nothing while no script is added.
    #[inline]
    pub(crate) fn touch(&self, source: &Source) -> bool {
        let now = self.clock.load(Relaxed) + 1;
        source.used.fetch_update(Relaxed, Relaxed, |used| (used != 0 && used < now).then_some(now)) != Err(0)
    }

    /// Whether a script is known.
    pub fn knows(&self, digest: Digest) -> bool {
        self.get(digest).is_some()
    }

    /// Forgets all of them.
    pub fn flush(&self) {
        let mut cache = self.cache.lock();
        cache
            .pinned
            .values()
            .chain(cache.evictable.values())
            .for_each(|source| source.used.store(0, Relaxed));
        *cache = Cache { evicted: cache.evicted, flushed: cache.flushed + 1, ..Cache::default() };
        self.json.reset_for_scripts();
    }

    /// How often all were forgotten: interpreters forget what they have compiled by it.
    pub(crate) fn flushed(&self) -> u64 {
        self.cache.lock().flushed
    }

    /// How many EVAL texts were evicted.
    pub fn evicted(&self) -> u64 {
        self.cache.lock().evicted
    }

    /// The bytes of all interpreters' heaps, as last reported.
    pub fn interpreter(&self) -> u64 {
        self.heaps.load(Relaxed)
    }

    pub(crate) fn heap_changed(&self, from: usize, to: usize) {
        self.heaps.fetch_add((to as u64).wrapping_sub(from as u64), Relaxed);
    }

    /// The bytes that have limits of their own: the heaps and the EVAL texts.
    pub fn bounded_bytes(&self) -> u64 {
        self.interpreter() + self.cache.lock().evictable_bytes as u64
    }

    /// Evicts EVAL texts until they take at most `bytes_max`. The most recently used one stays whatever its size.
    pub fn shrink_to(&self, bytes_max: usize) {
        let mut cache = self.cache.lock();
        while cache.evictable.len() > 1 && cache.evictable_bytes > bytes_max {
            cache.evict_oldest();
        }
    }

    /// Whether the pinned scripts would take at most `bytes_max` with this text.
    pub fn can_pin(&self, text: &[u8], bytes_max: usize) -> bool {
        let pinned_bytes = self.cache.lock().pinned_bytes;
        if pinned_bytes + text.len() <= bytes_max {
            return true;
        }
        let digest = Digest::of(text);
        self.cache.lock().pinned.contains_key(&digest)
    }

    /// How many there are, and how many bytes they take.
    pub fn size(&self) -> (usize, usize) {
        let cache = self.cache.lock();
        (cache.pinned.len() + cache.evictable.len(), cache.pinned_bytes + cache.evictable_bytes)
    }

    /// What the script declares that a command runs, if it runs one and that declares something.
    pub fn declared_flags(&self, handler: Handler, args: Args<'_>) -> Option<ScriptFlags> {
        let Handler::Script(command) = handler else { return None };
        match command {
            ScriptCommand::Eval | ScriptCommand::EvalRo => source::declared(args.get(1)?),
            ScriptCommand::EvalSha | ScriptCommand::EvalShaRo => {
                self.get(Digest::parse(args.get(1)?)?)?.flags
            }
            ScriptCommand::FCall | ScriptCommand::FCallRo => self.functions.get(args.get(1)?)?.flags,
            ScriptCommand::Load => None,
        }
    }

    /// Whether a command runs a script whose text or arguments name a command on the whole keyspace, such as SCAN.
    pub fn names_keyspace_command(&self, handler: Handler, args: Args<'_>) -> bool {
        let (Handler::Script(command), Some(script)) = (handler, args.get(1)) else { return false };
        let in_text = match command {
            ScriptCommand::Eval | ScriptCommand::EvalRo => source::names_keyspace_command(script),
            ScriptCommand::EvalSha | ScriptCommand::EvalShaRo => Digest::parse(script)
                .and_then(|digest| self.get(digest))
                .is_some_and(|source| source.names_keyspace_command),
            ScriptCommand::FCall | ScriptCommand::FCallRo => {
                self.functions.get(script).is_some_and(|source| source.names_keyspace_command)
            }
            ScriptCommand::Load => return false,
        };
        in_text || args.iter().skip(3).any(source::is_keyspace_command)
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::args::OwnedArgs;

    use super::*;

    fn keep(scripts: &Scripts, name: &str, len: usize, retention: Retention) -> Digest {
        let digest = Digest::of(name.as_bytes());
        scripts.keep(Arc::new(Source::new(digest, &vec![b' '; len]).unwrap()), retention);
        digest
    }

    #[test]
    fn only_the_least_recently_used_eval_texts_are_evicted() {
        let scripts = Scripts::default();
        let [loaded, used, unused] =
            ["loaded", "used", "unused"].map(|name| keep(&scripts, name, 1, Retention::Evictable));
        keep(&scripts, "loaded", 1, Retention::Pinned);
        keep(&scripts, "loaded", 1, Retention::Evictable);
        for n in 0..600 {
            keep(&scripts, &n.to_string(), 1, Retention::Evictable);
            assert!(scripts.knows(used));
            keep(&scripts, "used", 1, Retention::Evictable);
        }
        assert!(scripts.knows(loaded) && !scripts.knows(unused));
        assert_eq!((scripts.size().0, scripts.evicted()), (501, 102));
        let huge = keep(&scripts, "huge", EVAL_BYTES_MAX, Retention::Evictable);
        assert!(scripts.knows(huge) && scripts.size().0 == 2);
        scripts.flush();
        assert_eq!((scripts.size(), scripts.bounded_bytes()), ((0, 0), 0));
    }

    #[test]
    fn keyspace_commands_are_found_in_literals_and_arguments() {
        for (text, argument, expected) in [
            ("redis.call('scan', 0)", "", true),
            ("redis.call(\"KEYS\", '*')", "", true),
            ("redis.call(ARGV[1])", "DBSIZE", true),
            ("redis.call('HSCAN', KEYS[1], t[KEYS[2]])", "", false),
        ] {
            let args: OwnedArgs = ["EVAL", text, "0", argument].iter().collect();
            let found = Scripts::default()
                .names_keyspace_command(Handler::Script(ScriptCommand::Eval), args.as_args());
            assert_eq!(found, expected, "{text}");
        }
    }
}
