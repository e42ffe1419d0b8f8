//! The text protocol: its lines, its classic commands and their replies.

use memchr::memchr;
use nuthatch_proto::item::{Kind, Options, Report, Status};

use crate::meta;
use crate::queue::{Action, Answer, BAD_FORMAT, Error, Style};
use crate::request::{ItemRequest, KEY_MAX, LOGIN_MAX, Login, Position, Requests};
use crate::words::{self, Words, number, put_line, put_number};

/// The longest line, except for those of `get` and `gat`.
pub(crate) const LINE_MAX: usize = 2048;

const BAD_EXPIRY: Error<'static> = Error::Invalid(b"invalid exptime argument");

/// The reply has no text for a success.
pub(crate) const PLAIN: Style = Style::Line(&"");

/// Translates the request at the start of `input`. Returns its length, or `None` if it is incomplete.
#[inline]
pub(crate) fn parse(input: &[u8], requests: &mut Requests<'_>) -> Option<usize> {
    let Some(end) = memchr(b'\n', &input[..input.len().min(LINE_MAX)]) else {
        return (input.len() >= LINE_MAX).then(|| long_line(&input[..LINE_MAX], requests));
    };
    let line = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
    let rest = &input[end + 1..];
    let mut words = Words(line);
    let command = words.next().unwrap_or_default();
    if requests.session.login == Login::Required {
        return Some(end + 1 + log_in(command, words, rest, requests)?);
    }
    let kind = match command {
        b"get" | b"gets" | b"gat" | b"gats" => {
            retrieve(command, words, requests);
            return Some(end + 1);
        }
        b"set" | b"cas" => Kind::Set,
        b"add" => Kind::Add,
        b"replace" => Kind::Replace,
        b"append" => Kind::Append,
        b"prepend" => Kind::Prepend,
        b"mg" | b"ms" | b"md" | b"ma" => return Some(end + 1 + meta::parse(command, words, rest, requests)?),
        _ => {
            other(command, words, requests);
            return Some(end + 1);
        }
    };
    Some(end + 1 + store(kind, command == b"cas", words, rest, requests)?)
}

/// Begins a line whose end is not among its first bytes.
#[cold]
fn long_line(start: &[u8], requests: &mut Requests<'_>) -> usize {
    let mut words = Words(start);
    let command = words.next().unwrap_or_default();
    let is_retrieval =
        matches!(command, b"get" | b"gets" | b"gat" | b"gats") && requests.session.login != Login::Required;
    match retrieval_expiry(command, &mut words) {
        Ok(expiry) if is_retrieval && !words.0.is_empty() => {
            requests.session.position = Position::Keys { with_token: command.ends_with(b"s"), expiry };
        }
        // As in memcached, there is no reply.
        Ok(_) | Err(_) => requests.close(),
    }
    start.len() - words.0.len()
}

/// Translates the next key of a long line.
pub(crate) fn parse_key(
    input: &[u8],
    with_token: bool,
    expiry: Option<i64>,
    requests: &mut Requests<'_>,
) -> Option<usize> {
    let end = input.iter().take(KEY_MAX + 2).position(|&byte| byte == b' ' || byte == b'\n');
    let is_last = end.is_some_and(|end| input[end] == b'\n');
    let word = input.get(..end.unwrap_or(KEY_MAX + 2))?;
    let key = word.strip_suffix(b"\r").filter(|_| is_last).unwrap_or(word);
    if key.len() > KEY_MAX {
        requests.fail(&BAD_FORMAT, Style::End);
        requests.session.position = Position::BadKeys;
        return Some(key.len());
    }
    if !key.is_empty() {
        retrieve_key(key, with_token, expiry, requests);
    }
    if is_last {
        requests.done(Style::End);
        requests.session.position = Position::Line;
    }
    Some(word.len() + 1)
}

fn retrieval_expiry(command: &[u8], words: &mut Words<'_>) -> Result<Option<i64>, &'static Error<'static>> {
    if !command.starts_with(b"gat") {
        return Ok(None);
    }
    words::expiry(words.next().ok_or(&BAD_FORMAT)?).map(Some).ok_or(&BAD_EXPIRY)
}

#[inline]
fn retrieve(command: &[u8], mut words: Words<'_>, requests: &mut Requests<'_>) {
    let expiry = match retrieval_expiry(command, &mut words) {
        Ok(expiry) => expiry,
        Err(error) => return requests.fail(error, PLAIN),
    };
    let has_long_key = words.0.len() > KEY_MAX && words.clone().any(|key| key.len() > KEY_MAX);
    if has_long_key || words.0.iter().all(|&byte| byte == b' ') {
        return requests.fail(&BAD_FORMAT, PLAIN);
    }
    while let Some(key) = words.next_key() {
        retrieve_key(key, command.ends_with(b"s"), expiry, requests);
    }
    requests.done(Style::End);
}

#[inline]
fn retrieve_key(key: &[u8], with_token: bool, expiry: Option<i64>, requests: &mut Requests<'_>) {
    let style = Style::Value { with_token };
    if expiry.is_none() {
        return requests.get(key, style, key);
    }
    let mut request = ItemRequest::new(Kind::Get, key);
    request.operation.expiry = expiry;
    request.operation.options = Options::REPORT | Options::DATA;
    requests.item(request, style, key);
}

/// Silent if the last of the words is `noreply`.
fn style(words: Words<'_>, success: &'static &'static str) -> Style {
    if words.last() == Some(b"noreply") { Style::Silent } else { Style::Line(success) }
}

/// Returns how many bytes of `rest` belong to the request.
fn store(
    kind: Kind,
    compares: bool,
    mut words: Words<'_>,
    rest: &[u8],
    requests: &mut Requests<'_>,
) -> Option<usize> {
    let fields = (words.next_key(), words.next(), words.next(), words.next().and_then(words::data_len));
    let (Some(key), Some(flags), Some(expiry), Some(len)) = fields else {
        requests.fail(&BAD_FORMAT, PLAIN);
        return Some(0);
    };
    let style = style(words.clone(), &"STORED");
    let compare = if compares { words.next().and_then(number).map(Some) } else { Some(None) };
    let (Some(flags), Some(expiry), Some(compare), 0..=KEY_MAX) =
        (number(flags), words::expiry(expiry), compare, key.len())
    else {
        requests.fail(&BAD_FORMAT, style);
        requests.skip(len + 2);
        return Some(0);
    };
    let mut request = ItemRequest { flags, ..ItemRequest::new(kind, key) };
    request.operation.compare = compare;
    request.operation.expiry = Some(expiry).filter(|&time| time != 0);
    store_data(request, len, rest, style, b"", requests)
}

/// Completes a request with the `len` bytes of data at the start of `rest`. Returns how many bytes it has taken.
#[inline]
pub(crate) fn store_data(
    request: ItemRequest<'_>,
    len: usize,
    rest: &[u8],
    style: Style,
    echo: &[u8],
    requests: &mut Requests<'_>,
) -> Option<usize> {
    if len > requests.max_item_size {
        requests.oversized(&request, style);
        requests.skip(len + 2);
        return Some(0);
    }
    match rest.get(..len + 2)?.strip_suffix(b"\r\n") {
        Some(data) => requests.item(ItemRequest { data, ..request }, style, echo),
        None => requests.fail(&Error::Invalid(b"bad data chunk"), style),
    }
    Some(len + 2)
}

/// Before the login, the only request is a `set` whose data is the user name, a space and the password.
#[cold]
fn log_in(command: &[u8], words: Words<'_>, rest: &[u8], requests: &mut Requests<'_>) -> Option<usize> {
    if is_http(words.clone()) {
        requests.close();
        return Some(0);
    }
    let style = style(words.clone(), &"STORED");
    let len = match command {
        b"set" | b"add" | b"replace" | b"append" | b"prepend" | b"cas" => words.clone().nth(3),
        b"ms" => words.clone().nth(1),
        _ => None,
    };
    let len = len.and_then(words::data_len);
    let Some(len @ 0..=LOGIN_MAX) = len.filter(|_| command == b"set") else {
        requests.fail(&Error::Unauthenticated, style);
        requests.skip(len.map_or(0, |len| len + 2));
        return Some(0);
    };
    let Some(login) = rest.get(..len + 2)?.strip_suffix(b"\r\n") else {
        requests.fail(&Error::Invalid(b"bad command line termination"), style);
        return Some(len + 2);
    };
    match memchr(b' ', login) {
        Some(space) => requests.log_in(&login[..space], &login[space + 1..], style),
        None => requests.fail(&Error::Invalid(b"bad authentication token format"), style),
    }
    Some(len + 2)
}

/// A web page can make a browser send commands in the body of a request.
fn is_http(words: Words<'_>) -> bool {
    words.last().is_some_and(|word| word.starts_with(b"HTTP/"))
}

fn other(command: &[u8], mut words: Words<'_>, requests: &mut Requests<'_>) {
    match command {
        b"delete" => change(Kind::Delete, words, &"DELETED", requests),
        b"touch" => change(Kind::Get, words, &"TOUCHED", requests),
        b"incr" => change(Kind::Increment, words, &"", requests),
        b"decr" => change(Kind::Decrement, words, &"", requests),
        b"mn" => requests.done(Style::Line(&"MN")),
        b"version" => requests.done(Style::Line(&concat!("VERSION ", version!()))),
        b"quit" => requests.close(),
        b"" => requests.fail(&BAD_FORMAT, PLAIN),
        b"stats" => {
            let is_reset = words.clone().next() == Some(b"reset");
            requests.stats(words, Style::Line(if is_reset { &"RESET" } else { &"OK" }));
        }
        b"cache_memlimit" => {
            let style = style(words.clone(), &"OK");
            match words.next().and_then(number) {
                Some(megabytes @ 8..) => requests.set_memory_limit(megabytes, style),
                Some(_) | None => requests.fail(&Error::Invalid(b"expected at least 8 megabytes"), style),
            }
        }
        b"flush_all" => {
            let style = style(words.clone(), &"OK");
            match words.find(|&word| word != b"noreply").map_or(Some(0), words::expiry) {
                Some(delay) => requests.flush(delay, style),
                None => requests.fail(&BAD_EXPIRY, style),
            }
        }
        // The level of the log is `loglevel`.
        b"verbosity" => {
            let style = style(words.clone(), &"OK");
            match words.next().and_then(number::<u32>) {
                Some(_) => requests.done(style),
                None => requests.fail(&BAD_FORMAT, style),
            }
        }
        // Tools read a dump until its last line or the end of the connection.
        b"lru_crawler" if matches!(words.clone().next(), Some(b"metadump" | b"mgdump")) => {
            requests.fail(&Error::UnknownCommand, PLAIN);
            requests.close();
        }
        _ if is_http(words.clone()) => requests.close(),
        _ => requests.fail(&Error::UnknownCommand, style(words, &"")),
    }
}

/// `delete`, `touch`, `incr` and `decr`.
fn change(kind: Kind, mut words: Words<'_>, success: &'static &'static str, requests: &mut Requests<'_>) {
    let Some(key) = words.next_key() else { return requests.fail(&BAD_FORMAT, PLAIN) };
    let style = style(words.clone(), success);
    let argument = words.next();
    let mut request = ItemRequest::new(kind, key);
    let operation = &mut request.operation;
    let error = match (kind, argument) {
        _ if key.len() > KEY_MAX => Some(&BAD_FORMAT),
        // Old clients send a time of 0. More words would be keys that the client takes for deleted.
        (Kind::Delete, _) => {
            let mut extra = argument.into_iter().chain(words);
            extra.any(|word| word != b"0" && word != b"noreply").then_some(&BAD_DELETE)
        }
        (_, None) => Some(&BAD_FORMAT),
        (Kind::Get, Some(time)) => {
            operation.expiry = words::expiry(time);
            operation.expiry.is_none().then_some(&BAD_EXPIRY)
        }
        (_, Some(step)) => {
            operation.options = Options::REPORT;
            operation.amount = number(step);
            operation.amount.is_none().then_some(&Error::Invalid(b"invalid numeric delta argument"))
        }
    };
    match error {
        Some(error) => requests.fail(error, style),
        None => requests.item(request, style, b""),
    }
}

const BAD_DELETE: Error<'static> = Error::Invalid(b"bad command line format.  Usage: delete <key> [noreply]");

pub(crate) fn write_error(error: Error<'_>, out: &mut Vec<u8>) {
    let (kind, text): (&[u8], &[u8]) = match error {
        Error::UnknownCommand => (b"ERROR", b""),
        Error::Invalid(text) | Error::Denied(text) => (b"CLIENT_ERROR ", text),
        Error::NotNumeric => (b"CLIENT_ERROR ", b"cannot increment or decrement non-numeric value"),
        Error::Unauthenticated => (b"CLIENT_ERROR ", b"unauthenticated"),
        Error::WrongPassword => (b"CLIENT_ERROR ", b"authentication failure"),
        Error::TooLarge => (b"SERVER_ERROR ", b"object too large for cache"),
        Error::NoMemory => (b"SERVER_ERROR ", b"out of memory storing object"),
        Error::Server(text) => (b"SERVER_ERROR ", text),
    };
    put_line(out, &[kind, text]);
}

#[inline]
pub(crate) fn write_line(action: Action, success: &str, answer: Answer<'_>, out: &mut Vec<u8>) {
    let text = match answer {
        Answer::Item(report, _)
            if matches!(action, Action::Item { kind: Kind::Increment | Kind::Decrement, .. }) =>
        {
            put_number(out, b"", report.number);
            ""
        }
        Answer::Item(..) | Answer::Status(Status::Done) => success,
        Answer::Status(Status::Missing) => "NOT_FOUND",
        Answer::Status(Status::NotStored | Status::NotNumeric) => "NOT_STORED",
        Answer::Status(Status::Mismatch) => "EXISTS",
        Answer::Error(error) => return write_error(error, out),
        Answer::Stats(fields) => {
            for (name, value) in fields {
                put_line(out, &[b"STAT ", name.as_bytes(), b" ", value.as_bytes()]);
            }
            "END"
        }
    };
    out.extend_from_slice(text.as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// The line before an item's data.
#[inline]
pub(crate) fn write_value(key: &[u8], report: &Report, with_token: bool, out: &mut Vec<u8>) {
    out.extend_from_slice(b"VALUE ");
    out.extend_from_slice(key);
    put_number(out, b" ", report.header.flags);
    put_number(out, b" ", report.size);
    if with_token {
        put_number(out, b" ", report.header.token);
    }
    out.extend_from_slice(b"\r\n");
}
