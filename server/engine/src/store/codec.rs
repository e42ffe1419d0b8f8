//! The zstd encoding of strings in memory: dictionaries, and each thread's contexts and buffer.
//!
//! Frames never leave the process, so they have no magic number, size or checksum. Each compressed value holds a reference to its
//! dictionary, which is therefore freed with the last of them.
//!
//! `unsafe` for training: the safe wrapper searches for parameters, and takes over ten times as long for an equal dictionary.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use zstd::zstd_safe::{CCtx, CDict, CParameter, DCtx, DDict, DParameter, FrameFormat, zstd_sys};

/// The level for writes, and the slower one for data that almost fits.
pub(crate) const FAST: i32 = 1;
pub(crate) const DENSE: i32 = 6;

const DICTIONARY_MAX: usize = 64 * 1024;

/// What the dictionaries of one database share.
#[derive(Default)]
#[repr(align(64))]
pub(crate) struct Totals {
    pub(crate) values: AtomicU64,
    pub(crate) plain_bytes: AtomicU64,
    pub(crate) stored_bytes: AtomicU64,
}

/// Aligned, so that readers share no cache line with the reference count.
#[repr(align(64))]
pub(crate) struct Dictionary {
    decoder: Option<DDict<'static>>,
    pub(super) totals: Arc<Totals>,
}

/// Compresses with one dictionary at one level.
pub(crate) struct Encoder {
    pub(crate) dictionary: Arc<Dictionary>,
    content: Arc<[u8]>,
    tables: Option<CDict<'static>>,
    level: i32,
}

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new({
        let mut context = CCtx::create();
        let format = CParameter::Format(FrameFormat::Magicless);
        for parameter in [format, CParameter::ContentSizeFlag(false), CParameter::DictIdFlag(false)] {
            context.set_parameter(parameter).expect("a valid parameter");
        }
        context
    });
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new({
        let mut context = DCtx::create();
        context.set_parameter(DParameter::Format(FrameFormat::Magicless)).expect("a valid parameter");
        context
    });
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Bytes whose allocation the thread reuses.
pub(crate) struct Buffer(Vec<u8>);

impl Buffer {
    fn with_capacity(capacity: usize) -> Self {
        let mut bytes = SPARE.take();
        bytes.clear();
        bytes.reserve_exact(capacity);
        Self(bytes)
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        SPARE.set(std::mem::take(&mut self.0));
    }
}

impl Dictionary {
    pub(super) fn decompress(&self, frame: &[u8], len: usize) -> Buffer {
        let mut out = Buffer::with_capacity(len);
        let written = DECOMPRESSOR.with_borrow_mut(|context| match &self.decoder {
            Some(decoder) => context.decompress_using_ddict(&mut out.0, frame, decoder),
            None => context.decompress(&mut out.0, frame),
        });
        assert_eq!(written, Ok(len), "this process made the frame, with this dictionary");
        out
    }
}

impl Encoder {
    pub(crate) fn untrained(totals: Arc<Totals>) -> Self {
        let dictionary = Arc::new(Dictionary { decoder: None, totals });
        Self { dictionary, content: Arc::default(), tables: None, level: FAST }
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
        let dictionary = Arc::new(Dictionary { decoder: Some(DDict::try_create(&content)?), totals });
        Self { dictionary, content, tables: None, level: FAST }.at_level(FAST)
    }

    pub(crate) fn at_level(&self, level: i32) -> Option<Self> {
        let content = Arc::clone(&self.content);
        let tables = match self.dictionary.decoder {
            Some(_) => Some(CDict::try_create_by_reference_owned(Arc::clone(&content), level)?),
            None => None,
        };
        Some(Self { dictionary: Arc::clone(&self.dictionary), content, tables, level })
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.content.len()
            + self.tables.as_ref().map_or(0, CDict::sizeof)
            + self.dictionary.decoder.as_ref().map_or(0, DDict::sizeof)
    }

    /// `None` unless that saves an eighth, after `overhead` more bytes.
    pub(crate) fn compress(&self, value: &[u8], overhead: usize) -> Option<Buffer> {
        let mut out = Buffer::with_capacity(zstd::zstd_safe::compress_bound(value.len()));
        let len = COMPRESSOR.with_borrow_mut(|context| match &self.tables {
            Some(tables) => context.compress_with_cdict(&mut out.0, value, tables),
            None => {
                context.set_parameter(CParameter::CompressionLevel(self.level))?;
                context.compress2(&mut out.0, value)
            }
        });
        (len.ok()? + overhead <= value.len() - value.len() / 8).then_some(out)
    }
}
