//! The binary protocol: packets with a header of 24 bytes, extras, a key and a value.

use nuthatch_proto::item::{Kind, Options, Status};

use crate::VERSION;
use crate::queue::{Answer, Error, Style};
use crate::request::{ItemRequest, KEY_MAX, LOGIN_MAX, Login, Requests};
use crate::words::Words;

pub(crate) const REQUEST_MAGIC: u8 = 0x80;
const RESPONSE_MAGIC: u8 = 0x81;
const HEADER_LEN: usize = 24;

/// No item size limit allows a longer body.
const BODY_MAX: usize = 1 << 30;

/// The expiry time with which a missing counter is not created.
const NO_CREATION: u32 = u32::MAX;

const INVALID: Error<'static> = Error::Invalid(b"Invalid arguments");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Command {
    Get { touches: bool, with_key: bool },
    Touch,
    Change(Kind),
    Quit,
    Flush,
    NoOp,
    Version,
    Stats,
    Mechanisms,
    Login,
    Unknown,
}

impl Command {
    /// The command of an opcode, and whether it is the quiet form.
    #[inline]
    fn of(opcode: u8) -> (Self, bool) {
        let command = match opcode {
            0x00 | 0x09 => Self::Get { touches: false, with_key: false },
            0x0c | 0x0d => Self::Get { touches: false, with_key: true },
            0x1d | 0x1e => Self::Get { touches: true, with_key: false },
            0x23 | 0x24 => Self::Get { touches: true, with_key: true },
            0x01 | 0x11 => Self::Change(Kind::Set),
            0x02 | 0x12 => Self::Change(Kind::Add),
            0x03 | 0x13 => Self::Change(Kind::Replace),
            0x04 | 0x14 => Self::Change(Kind::Delete),
            0x05 | 0x15 => Self::Change(Kind::Increment),
            0x06 | 0x16 => Self::Change(Kind::Decrement),
            0x0e | 0x19 => Self::Change(Kind::Append),
            0x0f | 0x1a => Self::Change(Kind::Prepend),
            0x07 | 0x17 => Self::Quit,
            0x08 | 0x18 => Self::Flush,
            0x0a => Self::NoOp,
            0x0b => Self::Version,
            0x10 => Self::Stats,
            0x1c => Self::Touch,
            0x20 => Self::Mechanisms,
            0x21 | 0x22 => Self::Login,
            _ => Self::Unknown,
        };
        (command, matches!(opcode, 0x09 | 0x0d | 0x11..=0x1a | 0x1e | 0x24))
    }

    /// Whether a packet of this command may have parts of these lengths.
    fn allows(self, extras: usize, key: usize, value: usize) -> bool {
        let (wanted, has_key, has_value) = match self {
            Self::Get { touches: false, .. } | Self::Change(Kind::Delete | Kind::Get) => (0, true, false),
            Self::Get { touches: true, .. } | Self::Touch => (4, true, false),
            Self::Change(Kind::Set | Kind::Add | Kind::Replace) => (8, true, true),
            Self::Change(Kind::Increment | Kind::Decrement) => (20, true, false),
            Self::Change(Kind::Append | Kind::Prepend) | Self::Login => (0, true, true),
            Self::Flush if extras == 4 => (4, false, false),
            Self::Stats => (0, key > 0, false),
            Self::Flush | Self::Quit | Self::NoOp | Self::Version | Self::Mechanisms => (0, false, false),
            Self::Unknown => return true,
        };
        extras == wanted && (key > 0) == has_key && (has_value || value == 0)
    }
}

/// A big-endian number.
#[inline]
fn field(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, &byte| number << 8 | u64::from(byte))
}

/// Translates the packet at the start of `input`. Returns its length, or `None` if it is incomplete.
pub(crate) fn parse(input: &[u8], requests: &mut Requests<'_>) -> Option<usize> {
    let header = input.first_chunk::<HEADER_LEN>()?;
    if header[0] != REQUEST_MAGIC {
        requests.close();
        return Some(0);
    }
    let opcode = header[1];
    let (command, is_quiet) = Command::of(opcode);
    let style = Style::Binary { opcode, opaque: field(&header[12..16]) as u32, is_quiet };
    let key_len = field(&header[2..4]) as usize;
    let extras_len = usize::from(header[4]);
    let body_len = field(&header[8..12]) as usize;
    let needs_login = !matches!(command, Command::Mechanisms | Command::Login | Command::Version);
    let value_len = match body_len.checked_sub(extras_len + key_len) {
        None => Err(&Error::UnknownCommand),
        Some(_) if needs_login && requests.session.login == Login::Required => Err(&Error::Unauthenticated),
        Some(len)
            if body_len <= BODY_MAX && key_len <= KEY_MAX && command.allows(extras_len, key_len, len) =>
        {
            Ok(len)
        }
        Some(_) => Err(&INVALID),
    };
    let value_len = match value_len {
        Ok(len) => len,
        Err(error) => {
            requests.fail(error, style);
            requests.close();
            return Some(0);
        }
    };
    let head_len = HEADER_LEN + extras_len + key_len;
    let (extras, key) = input.get(HEADER_LEN..head_len)?.split_at(extras_len);
    let value = input[head_len..].get(..value_len);
    // As memcached without SASL, a server without passwords goes on after any login.
    let ignores_login = command == Command::Login && !requests.host.has_logins();
    if command == Command::Login && !ignores_login {
        requests.session.login = Login::Required;
    }
    match command {
        Command::Get { touches: false, with_key } => {
            requests.get(key, style, if with_key { key } else { b"" })
        }
        Command::Get { touches: true, .. } | Command::Touch => {
            let mut request = ItemRequest::new(Kind::Get, key);
            request.operation.expiry = Some(field(extras).cast_signed());
            request.operation.options = Options::REPORT;
            request.operation.options.set(Options::DATA, command != Command::Touch);
            let with_key = matches!(command, Command::Get { with_key: true, .. });
            requests.item(request, style, if with_key { key } else { b"" });
        }
        Command::Change(kind) => {
            let request = change(kind, key, extras, field(&header[16..]), is_quiet);
            if value_len > requests.max_item_size {
                requests.oversized(&request, style);
                requests.skip(value_len);
                return Some(head_len);
            }
            requests.item(ItemRequest { data: value?, ..request }, style, b"");
        }
        Command::Login if ignores_login => {
            requests.done(style);
            requests.skip(value_len);
            return Some(head_len);
        }
        Command::Login if key == b"PLAIN" && value_len <= LOGIN_MAX => {
            // The first part is the identity to act as.
            let mut parts = value?.splitn(3, |&byte| byte == 0).skip(1);
            match parts.next().zip(parts.next()) {
                Some((user, password)) => requests.log_in(user, password, style),
                None => requests.fail(&Error::WrongPassword, style),
            }
        }
        Command::Login | Command::Unknown => {
            let is_login = command == Command::Login;
            requests.fail(if is_login { &Error::WrongPassword } else { &Error::UnknownCommand }, style);
            requests.skip(value_len);
            return Some(head_len);
        }
        Command::Flush => requests.flush(field(extras).cast_signed(), style),
        Command::Stats => requests.stats(Words(key), style),
        Command::NoOp | Command::Version | Command::Mechanisms => requests.done(style),
        Command::Quit => {
            requests.done(style);
            requests.close();
        }
    }
    Some(head_len + value_len)
}

fn change<'a>(mut kind: Kind, key: &'a [u8], extras: &[u8], token: u64, is_quiet: bool) -> ItemRequest<'a> {
    if token != 0 && matches!(kind, Kind::Add | Kind::Replace) {
        kind = Kind::Set;
    }
    let mut request = ItemRequest::new(kind, key);
    let operation = &mut request.operation;
    operation.compare = Some(token).filter(|&token| token != 0);
    operation.options.set(Options::REPORT, !is_quiet && kind != Kind::Delete);
    match kind {
        Kind::Set | Kind::Add | Kind::Replace => {
            request.flags = field(&extras[..4]) as u32;
            operation.expiry = Some(field(&extras[4..]).cast_signed()).filter(|&time| time != 0);
        }
        Kind::Increment | Kind::Decrement => {
            // A report tells a new counter from a hit.
            operation.options = Options::REPORT;
            operation.amount = Some(field(&extras[..8]));
            operation.initial = Some(field(&extras[8..16]));
            operation.create =
                Some(field(&extras[16..]) as u32).filter(|&time| time != NO_CREATION).map(i64::from);
        }
        Kind::Get | Kind::Append | Kind::Prepend | Kind::Delete => {}
    }
    request
}

#[derive(Default)]
struct Response<'a> {
    status: u16,
    token: u64,
    extras: &'a [u8],
    key: &'a [u8],
    value: &'a [u8],
    /// How many bytes of the value follow the packet as it is written here.
    data_len: usize,
}

impl<'a> Response<'a> {
    fn failure(status: u16, value: &'a [u8]) -> Self {
        Self { status, value, ..Self::default() }
    }

    fn of_error(error: Error<'a>, command: Command) -> Self {
        match error {
            Error::UnknownCommand if command == Command::Stats => Self::failure(0x01, b"Not found"),
            Error::TooLarge => Self::failure(0x03, b"Too large."),
            Error::Invalid(text) => Self::failure(0x04, text),
            Error::NotNumeric => Self::failure(0x06, b"Non-numeric server-side value for incr or decr"),
            Error::Unauthenticated | Error::WrongPassword => Self::failure(0x20, b"Auth failure."),
            Error::Denied(text) => Self::failure(0x20, text),
            Error::UnknownCommand => Self::failure(0x81, b"Unknown command"),
            Error::NoMemory => Self::failure(0x82, b"Out of memory"),
            Error::Server(text) => Self::failure(0x84, text),
        }
    }

    fn write(&self, opcode: u8, opaque: u32, out: &mut Vec<u8>) {
        let body_len = self.extras.len() + self.key.len() + self.value.len() + self.data_len;
        let mut header = [0; HEADER_LEN];
        header[..2].copy_from_slice(&[RESPONSE_MAGIC, opcode]);
        header[2..4].copy_from_slice(&(self.key.len() as u16).to_be_bytes());
        header[4] = self.extras.len() as u8;
        header[6..8].copy_from_slice(&self.status.to_be_bytes());
        header[8..12].copy_from_slice(&(body_len as u32).to_be_bytes());
        header[12..16].copy_from_slice(&opaque.to_be_bytes());
        header[16..].copy_from_slice(&self.token.to_be_bytes());
        for part in [&header, self.extras, self.key, self.value] {
            out.extend_from_slice(part);
        }
    }
}

/// Writes the reply up to its data. Returns whether the item's data follows.
pub(crate) fn write(opcode: u8, opaque: u32, key: &[u8], answer: Answer<'_>, out: &mut Vec<u8>) -> bool {
    let (command, is_quiet) = Command::of(opcode);
    let is_read = matches!(command, Command::Get { .. } | Command::Touch);
    let flags;
    let counter;
    let response = match answer {
        Answer::Error(error) => Response::of_error(error, command),
        Answer::Item(report, data_len) if is_read => {
            flags = report.header.flags.to_be_bytes();
            Response { token: report.header.token, extras: &flags, key, data_len, ..Response::default() }
        }
        Answer::Status(_) if is_read && is_quiet => return false,
        Answer::Status(_) if is_read && !key.is_empty() => Response { key, ..Response::failure(0x01, b"") },
        Answer::Item(..) | Answer::Status(Status::Done) if is_quiet => return false,
        Answer::Item(report, _) => {
            counter = report.number.to_be_bytes();
            let is_counter = matches!(command, Command::Change(Kind::Increment | Kind::Decrement));
            let value: &[u8] = if is_counter { &counter } else { b"" };
            Response { token: report.header.token, value, ..Response::default() }
        }
        Answer::Status(Status::Done) => {
            let texts = [
                (Command::Version, VERSION),
                (Command::Mechanisms, "PLAIN"),
                (Command::Login, "Authenticated"),
            ];
            let value = texts.iter().find(|row| row.0 == command).map_or("", |row| row.1);
            Response { value: value.as_bytes(), ..Response::default() }
        }
        Answer::Status(status) => match (status, command) {
            (Status::Missing, _) | (Status::NotStored, Command::Change(Kind::Replace)) => {
                Response::failure(0x01, b"Not found")
            }
            (Status::Mismatch, _) | (Status::NotStored, Command::Change(Kind::Add)) => {
                Response::failure(0x02, b"Data exists for key.")
            }
            _ => Response::failure(0x05, b"Not stored."),
        },
        Answer::Stats(fields) => {
            for (name, value) in fields {
                let field = Response { key: name.as_bytes(), value: value.as_bytes(), ..Response::default() };
                field.write(opcode, opaque, out);
            }
            Response::default()
        }
    };
    response.write(opcode, opaque, out);
    response.data_len > 0
}
