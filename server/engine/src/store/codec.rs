//! The zstd encoding of strings in memory: dictionaries, and each thread's contexts and buffer.
//!
//! Frames never leave the process, so they have no magic number, size or checksum. Each compressed value holds a reference to its
//! dictionary, which is therefore freed with the last of them.
//!
//! A hot value stays compressed if there is no memory for it. A small cache keeps the plain bytes of long ones, or each `GETBIT`
//! would decompress a megabyte.
//!
//! `unsafe` for training: the safe wrapper searches for parameters, and takes over ten times as long for an equal dictionary.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use zstd::zstd_safe::{CCtx, CDict, CParameter, DCtx, DDict, DParameter, FrameFormat, zstd_sys};

use crate::base::charge::CodecCharge;

static IS_FORCED: AtomicBool = AtomicBool::new(false);

/// For tests, in a build with assertions: all compact hashes of the process stay compressed, even small and hot ones.
pub fn force_compression() {
    IS_FORCED.store(true, Relaxed);
}

#[inline]
pub(crate) fn is_forced() -> bool {
    cfg!(debug_assertions) && IS_FORCED.load(Relaxed)
}

/// The level for writes, and the slower one for data that almost fits.
pub(crate) const FAST: i32 = 1;
pub(crate) const DENSE: i32 = 6;

const DICTIONARY_MAX: usize = 64 * 1024;

/// From this length, a value's frame ends in a unique ID, which is its key in the cache.
const LONG: usize = 16 * 1024;
type FrameId = [u8; 8];
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// The most recently used comes last. A reader takes its value out, so it holds no lock.
static CACHE: Mutex<Vec<(FrameId, Storage)>> = Mutex::new(Vec::new());
const CACHED_MAX: usize = 8;

pub(crate) fn clear_cache() {
    CACHE.lock().clear();
}

/// What all dictionaries share.
#[derive(Default)]
#[repr(align(64))]
pub(crate) struct Totals {
    pub(crate) values: AtomicU64,
    pub(crate) plain_bytes: AtomicU64,
    pub(crate) stored_bytes: AtomicU64,
    /// Trained ones that are in memory.
    pub(crate) dictionaries: AtomicUsize,
}

/// Aligned, so that readers share no cache line with the reference count.
#[repr(align(64))]
pub(crate) struct Dictionary {
    content: Arc<[u8]>,
    decoder: Option<DDict<'static>>,
    /// It may hold bytes of flushed keys.
    pub(crate) is_stale: AtomicBool,
    pub(super) totals: Arc<Totals>,
}

/// Compresses with one dictionary at one level.
pub(crate) struct Encoder {
    pub(crate) dictionary: Arc<Dictionary>,
    tables: Option<CDict<'static>>,
    level: i32,
}

thread_local! {
    static COMPRESSOR: RefCell<Option<(CCtx<'static>, CodecCharge)>> = const { RefCell::new(None) };
    static DECOMPRESSOR: RefCell<(DCtx<'static>, CodecCharge)> = RefCell::new({
        let mut context = DCtx::create();
        context.set_parameter(DParameter::Format(FrameFormat::Magicless)).expect("a valid parameter");
        let charge = CodecCharge::new(context.sizeof());
        (context, charge)
    });
    static SPARE: Cell<Storage> = Cell::default();
}

fn new_compressor() -> (CCtx<'static>, CodecCharge) {
    let mut context = CCtx::create();
    let format = CParameter::Format(FrameFormat::Magicless);
    for parameter in [format, CParameter::ContentSizeFlag(false), CParameter::DictIdFlag(false)] {
        context.set_parameter(parameter).expect("a valid parameter");
    }
    (context, CodecCharge::default())
}

/// Frees this thread's context and buffer, which have grown with its longest value.
pub(crate) fn release_scratch() {
    COMPRESSOR.set(None);
    SPARE.take();
}

#[derive(Default)]
struct Storage {
    bytes: Vec<u8>,
    charge: CodecCharge,
}

/// Bytes whose allocation the thread reuses, or which return to the cache.
pub(crate) struct Buffer {
    storage: Storage,
    cached_as: Option<FrameId>,
}

impl Buffer {
    fn with_capacity(capacity: usize) -> Self {
        let mut storage = SPARE.take();
        storage.charge.set(storage.bytes.capacity().max(capacity));
        storage.bytes.clear();
        storage.bytes.reserve_exact(capacity);
        Self { storage, cached_as: None }
    }

    fn from_cache(id: FrameId) -> Option<Self> {
        let mut cache = CACHE.lock();
        let index = cache.iter().position(|(cached, _)| *cached == id)?;
        Some(Self { storage: cache.remove(index).1, cached_as: Some(id) })
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.storage.bytes
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let storage = std::mem::take(&mut self.storage);
        let Some(id) = self.cached_as else { return SPARE.set(storage) };
        let mut cache = CACHE.lock();
        if cache.len() == CACHED_MAX {
            SPARE.set(cache.remove(0).1);
        }
        cache.push((id, storage));
    }
}

impl Drop for Dictionary {
    fn drop(&mut self) {
        if self.is_trained() {
            self.totals.dictionaries.fetch_sub(1, Relaxed);
        }
    }
}

/// A copy of a frame that is decompressed when its bytes are first read. A reply holds it in place of the much longer value.
pub(super) struct LazyValue {
    dictionary: Arc<Dictionary>,
    frame: Box<[u8]>,
    len: usize,
    _charge: CodecCharge,
    plain: OnceLock<Buffer>,
}

impl LazyValue {
    pub(super) fn new(dictionary: &Arc<Dictionary>, frame: &[u8], len: usize) -> Self {
        let _charge = CodecCharge::new(frame.len());
        Self { dictionary: Arc::clone(dictionary), frame: frame.into(), len, _charge, plain: OnceLock::new() }
    }
}

impl AsRef<[u8]> for LazyValue {
    fn as_ref(&self) -> &[u8] {
        self.plain.get_or_init(|| self.dictionary.decompress(&self.frame, self.len, false))
    }
}

impl Dictionary {
    pub(crate) fn is_trained(&self) -> bool {
        self.decoder.is_some()
    }

    pub(super) fn decompress(&self, frame: &[u8], len: usize, is_hot: bool) -> Buffer {
        let (frame, cached_as) = match frame.split_last_chunk().filter(|_| len >= LONG) {
            Some((frame, id)) => (frame, is_hot.then_some(*id)),
            None => (frame, None),
        };
        if let Some(cached) = cached_as.and_then(Buffer::from_cache) {
            return cached;
        }
        let mut out = Buffer::with_capacity(len);
        let written = DECOMPRESSOR.with_borrow_mut(|(context, _)| match &self.decoder {
            Some(decoder) => context.decompress_using_ddict(&mut out.storage.bytes, frame, decoder),
            None => context.decompress(&mut out.storage.bytes, frame),
        });
        assert_eq!(written, Ok(len), "this process made the frame, with this dictionary");
        out.cached_as = cached_as;
        out
    }
}

impl Encoder {
    pub(crate) fn untrained(totals: Arc<Totals>) -> Self {
        let dictionary =
            Arc::new(Dictionary { content: Arc::default(), decoder: None, is_stale: false.into(), totals });
        Self { dictionary, tables: None, level: FAST }
    }

    /// Trains a dictionary on values that lie one after another. `None` if they are too few.
    pub(crate) fn train(values: &[u8], lengths: &[usize], totals: Arc<Totals>) -> Option<Self> {
        assert!(lengths.iter().sum::<usize>() <= values.len());
        let count = u32::try_from(lengths.len()).ok()?;
        let mut content = vec![0_u8; DICTIONARY_MAX.min(values.len() / 8)];
        // SAFETY: the parameters are numbers, for which zero means the default. zstd reads `count` lengths and as many bytes as
        // they add up to, and writes at most `content.len()` bytes.
        let len = unsafe {
            let mut parameters =
                zstd_sys::ZDICT_fastCover_params_t { k: 500, d: 8, f: 17, accel: 4, ..std::mem::zeroed() };
            parameters.zParams.compressionLevel = FAST;
            let out = content.as_mut_ptr().cast();
            zstd_sys::ZDICT_trainFromBuffer_fastCover(
                out,
                content.len(),
                values.as_ptr().cast(),
                lengths.as_ptr(),
                count,
                parameters,
            )
        };
        // Error codes lie far beyond any length.
        let content: Arc<[u8]> = content.get(..len)?.into();
        let decoder = Some(DDict::try_create(&content)?);
        totals.dictionaries.fetch_add(1, Relaxed);
        Self::new(&Arc::new(Dictionary { content, decoder, is_stale: false.into(), totals }), FAST)
    }

    pub(crate) fn new(dictionary: &Arc<Dictionary>, level: i32) -> Option<Self> {
        let tables = match dictionary.decoder {
            Some(_) => Some(CDict::try_create_by_reference_owned(Arc::clone(&dictionary.content), level)?),
            None => None,
        };
        Some(Self { dictionary: Arc::clone(dictionary), tables, level })
    }

    /// The memory that it does not share with its dictionary.
    pub(crate) fn table_bytes(&self) -> usize {
        self.tables.as_ref().map_or(0, CDict::sizeof)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.dictionary.content.len()
            + self.table_bytes()
            + self.dictionary.decoder.as_ref().map_or(0, DDict::sizeof)
    }

    /// `None` unless that saves an eighth, after `overhead` more bytes.
    pub(crate) fn compress(&self, value: &[u8], overhead: usize) -> Option<Buffer> {
        let mut out = Buffer::with_capacity(zstd::zstd_safe::compress_bound(value.len()));
        let len = COMPRESSOR.with_borrow_mut(|compressor| {
            let (context, charge) = compressor.get_or_insert_with(new_compressor);
            context.set_parameter(CParameter::CompressionLevel(self.level))?;
            let len = match &self.tables {
                Some(tables) => context.compress_with_cdict(&mut out.storage.bytes, value, tables),
                None => context.compress2(&mut out.storage.bytes, value),
            };
            charge.set(context.sizeof());
            len
        });
        if len.ok()? + overhead > value.len() - value.len() / 8 && !is_forced() {
            return None;
        }
        if value.len() >= LONG {
            out.storage.bytes.extend(NEXT_ID.fetch_add(1, Relaxed).to_ne_bytes());
        }
        Some(out)
    }
}
