//! The meta commands `mg`, `ms`, `md` and `ma`. A reply repeats flags in the order of its request, so it reads them again.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nuthatch_proto::item::{Kind, Operation, Options, Report, State, Status};

use crate::queue::{Answer, BAD_FORMAT, Error, Style};
use crate::request::{ItemRequest, KEY_MAX, Requests};
use crate::text::{self, PLAIN};
use crate::words::{self, Words, number, put_line, put_number};

/// The most words in a line, and the longest opaque flag.
const WORDS_MAX: usize = 20;
const OPAQUE_MAX: usize = 32;

const BAD_TOKEN: Error<'static> = Error::Invalid(b"bad token in command line format");

type Parsed<T> = Result<T, &'static Error<'static>>;

/// The flags of a request.
#[derive(Default)]
struct Flags {
    /// A bit for each letter.
    present: u128,
    compare: Option<u64>,
    token: Option<u64>,
    client_flags: u32,
    expiry: Option<i64>,
    create: Option<i64>,
    recache: Option<i64>,
    delta: Option<u64>,
    initial: Option<u64>,
    mode: Option<u8>,
    /// `T` follows `N`, so it is the time of a new item too.
    expiry_after_create: bool,
    recache_after_touch: bool,
}

impl Flags {
    fn has(&self, letter: u8) -> bool {
        self.present & 1 << letter != 0
    }

    fn parse(words: Words<'_>) -> Parsed<Self> {
        let mut flags = Self::default();
        for word in words {
            let [letter, argument @ ..] = word else { continue };
            if *letter >= 127 || flags.has(*letter) {
                return Err(&Error::Invalid(b"duplicate flag"));
            }
            flags.add(*letter, argument)?;
            flags.present |= 1 << letter;
        }
        Ok(flags)
    }

    fn add(&mut self, letter: u8, argument: &[u8]) -> Parsed<()> {
        let time = || words::expiry(argument).map(Some).ok_or(&BAD_TOKEN);
        let unsigned = |error: &'static Error<'static>| number(argument).map(Some).ok_or(error);
        match letter {
            b'T' => {
                self.expiry = time()?;
                self.expiry_after_create = self.has(b'N');
            }
            b'R' => {
                self.recache = time()?;
                self.recache_after_touch = self.has(b'T');
            }
            b'N' => self.create = time()?,
            b'C' => self.compare = unsigned(&BAD_TOKEN)?,
            b'E' => self.token = unsigned(&BAD_TOKEN)?,
            b'D' => self.delta = unsigned(&Error::Invalid(b"invalid numeric delta value"))?,
            b'J' => self.initial = unsigned(&Error::Invalid(b"invalid numeric initial value"))?,
            b'F' => self.client_flags = number(argument).ok_or(&BAD_FORMAT)?,
            b'M' => self.mode = Some(argument.first().copied().unwrap_or(b' ')),
            b'O' if argument.len() >= OPAQUE_MAX => return Err(&Error::Invalid(b"opaque token too long")),
            b'b' | b'c' | b'f' | b'h' | b'k' | b'l' | b'q' | b's' | b't' | b'u' | b'v' | b'x' => {}
            b'I' | b'L' | b'O' | b'P' => {}
            _ => return Err(&Error::Invalid(b"invalid flag")),
        }
        Ok(())
    }

    fn option(&self, letter: u8, option: Options) -> Options {
        if self.has(letter) { option } else { Options::empty() }
    }

    /// The expiry time of an item that `mg` or `ma` creates.
    fn create_time(&self) -> Option<i64> {
        if self.expiry_after_create { self.expiry } else { self.create }
    }

    fn operation(&self, command: &[u8]) -> Parsed<Operation> {
        let mut operation = Operation { compare: self.compare, expiry: self.expiry, ..Operation::default() };
        match command {
            b"mg" => {
                operation.options = Options::REPORT
                    | self.option(b'v', Options::DATA)
                    | self.option(b'u', Options::NO_TOUCH)
                    | self.option(b'l', Options::IDLE_TIME);
                operation.options.set(Options::RECACHE_AFTER_TOUCH, self.recache_after_touch);
                operation.create = self.create_time();
                operation.recache = self.recache;
            }
            b"md" => {
                operation.kind = Kind::Delete;
                operation.options =
                    self.option(b'I', Options::INVALIDATE) | self.option(b'x', Options::TOMBSTONE);
            }
            b"ma" => {
                operation.kind = match self.mode {
                    None | Some(b'I' | b'+') => Kind::Increment,
                    Some(b'D' | b'-') => Kind::Decrement,
                    Some(_) => return Err(&Error::Invalid(b"invalid mode for ma M token")),
                };
                operation.options = Options::REPORT;
                operation.compare = self.compare.filter(|&token| token != 0);
                operation.create = self.create_time();
                operation.amount = self.delta;
                operation.initial = self.initial;
            }
            _ => {
                operation.kind = match self.mode {
                    None | Some(b'S') => Kind::Set,
                    Some(b'E') => Kind::Add,
                    Some(b'R') => Kind::Replace,
                    Some(b'A') => Kind::Append,
                    Some(b'P') => Kind::Prepend,
                    Some(_) => return Err(&Error::Invalid(b"invalid mode for ms M token")),
                };
                operation.options = self.option(b'I', Options::INVALIDATE)
                    | self.option(b'c', Options::REPORT)
                    | self.option(b's', Options::REPORT);
                if matches!(operation.kind, Kind::Append | Kind::Prepend) {
                    operation.compare = self.compare.filter(|&token| token != 0);
                    operation.create = self.create;
                }
            }
        }
        Ok(operation)
    }
}

/// Translates the line that continues with `words`. Returns how many bytes of `rest` belong to the request.
pub(crate) fn parse(
    command: &[u8],
    mut words: Words<'_>,
    rest: &[u8],
    requests: &mut Requests<'_>,
) -> Option<usize> {
    let echo = words.0;
    let key = words.next();
    let len = if command == b"ms" { words.next().and_then(words::data_len).map(Some) } else { Some(None) };
    let (Some(key), Some(len)) = (key, len) else {
        requests.fail(&BAD_FORMAT, PLAIN);
        return Some(0);
    };
    let mut decoded = [0; KEY_MAX];
    match (request(command, key, words, &mut decoded), len) {
        (Ok((request, style)), Some(len)) => {
            return text::store_data(request, len, rest, style, echo, requests);
        }
        (Ok((request, style)), None) => requests.item(request, style, echo),
        (Err(error), _) => {
            requests.fail(error, PLAIN);
            requests.skip(len.map_or(0, |len| len + 2));
        }
    }
    Some(0)
}

fn request<'a>(
    command: &[u8],
    mut key: &'a [u8],
    words: Words<'_>,
    decoded: &'a mut [u8; KEY_MAX],
) -> Parsed<(ItemRequest<'a>, Style)> {
    if key.len() > KEY_MAX {
        return Err(&BAD_FORMAT);
    }
    if words.0.len() > WORDS_MAX && words.clone().count() + 2 + usize::from(command == b"ms") > WORDS_MAX {
        return Err(&Error::Invalid(b"options flags are too long"));
    }
    let flags = match Flags::parse(words) {
        Err(_) if command == b"ma" => return Err(&Error::Invalid(b"invalid or duplicate flag")),
        flags => flags?,
    };
    if flags.has(b'b') {
        let len = STANDARD.decode_slice(key, decoded).or(Err(&Error::Invalid(b"error decoding key")))?;
        key = &decoded[..len];
    }
    let request = ItemRequest {
        key,
        operation: flags.operation(command)?,
        flags: if matches!(command, b"ms" | b"md") { flags.client_flags } else { 0 },
        token: flags.token,
        data: b"",
    };
    Ok((request, Style::Meta { is_quiet: flags.has(b'q') }))
}

/// Writes the reply up to its data. Returns whether the item's data follows.
pub(crate) fn write(kind: Kind, is_quiet: bool, echo: &[u8], answer: Answer<'_>, out: &mut Vec<u8>) -> bool {
    let mut flags = Words(echo);
    let key = flags.next().unwrap_or_default();
    let wants_data = flags.clone().any(|flag| flag[0] == b'v');
    let (code, report): (&[u8], _) = match answer {
        Answer::Error(error) => {
            text::write_error(error, out);
            return false;
        }
        Answer::Item(report, _) => (b"HD", Some(report)),
        Answer::Status(Status::Done) | Answer::Stats(_) => (b"HD", None),
        Answer::Status(_) if kind == Kind::Get => (b"EN", None),
        Answer::Status(Status::Missing) => (b"NF", None),
        Answer::Status(Status::NotStored | Status::NotNumeric) => (b"NS", None),
        Answer::Status(Status::Mismatch) => (b"EX", None),
    };
    if is_quiet && code == if kind == Kind::Get { b"EN" } else { b"HD" } {
        return false;
    }
    let mut digits = itoa::Buffer::new();
    let mut counter = None;
    let mut has_data = false;
    match answer {
        Answer::Item(report, _) if wants_data && matches!(kind, Kind::Increment | Kind::Decrement) => {
            let text = digits.format(report.number).as_bytes();
            put_number(out, b"VA ", text.len());
            counter = Some(text);
        }
        Answer::Item(report, len) if wants_data && kind == Kind::Get && !has_token(flags.clone(), report) => {
            put_number(out, b"VA ", len);
            has_data = true;
        }
        Answer::Item(..) | Answer::Status(_) | Answer::Error(_) | Answer::Stats(_) => {
            out.extend_from_slice(code)
        }
    }
    write_flags(kind, key, flags, report, out);
    out.extend_from_slice(b"\r\n");
    if let Some(text) = counter {
        put_line(out, &[text]);
    }
    has_data
}

/// Whether the request names the item's token, so that the client has its data.
fn has_token(mut flags: Words<'_>, report: &Report) -> bool {
    flags.any(|flag| flag.strip_prefix(b"C").and_then(number) == Some(report.header.token))
}

fn write_flags(kind: Kind, key: &[u8], flags: Words<'_>, report: Option<&Report>, out: &mut Vec<u8>) {
    let is_get = kind == Kind::Get;
    // Flags take effect in their order.
    let mut ttl = report.map_or(-1, |report| report.old_ttl);
    for flag in flags.clone() {
        match (flag[0], report) {
            (b'O', _) => {
                out.push(b' ');
                out.extend_from_slice(flag);
            }
            (b'k', _) => {
                out.extend_from_slice(b" k");
                out.extend_from_slice(key);
                if flags.clone().any(|flag| flag[0] == b'b') {
                    out.extend_from_slice(b" b");
                }
            }
            (b'c', Some(report)) if kind != Kind::Delete => put_number(out, b" c", report.header.token),
            (b'c', None) if kind.stores() => out.extend_from_slice(b" c0"),
            (b's', Some(report)) if is_get || kind.stores() => put_number(out, b" s", report.size),
            // The first word after the key of `ms` is the length of its data.
            (b's', None) if kind.stores() => {
                put_number(out, b" s", flags.clone().next().and_then(words::data_len).unwrap_or(0));
            }
            (b'T', Some(report)) => ttl = report.ttl,
            (b'N', Some(report)) if report.is_created => ttl = report.ttl,
            (b't', Some(_)) if !kind.stores() => put_number(out, b" t", ttl),
            (b'f', Some(report)) if is_get => put_number(out, b" f", report.header.flags),
            (b'l', Some(report)) if is_get => put_number(out, b" l", report.number),
            // Recording the first read would make it a write.
            (b'h', Some(report)) if is_get => {
                put_number(out, b" h", u8::from(!(report.is_created || report.is_unread)))
            }
            _ => {}
        }
    }
    if let Some(report) = report.filter(|_| is_get) {
        let state = report.header.state;
        for (is_set, flag) in [
            (state.contains(State::LEASED), b" Z"),
            (state.contains(State::STALE), b" X"),
            (report.has_won, b" W"),
        ] {
            if is_set {
                out.extend_from_slice(flag);
            }
        }
    }
}
