//! The server on the command line of a tool.

use std::ffi::OsStr;
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};

use clap::builder::{TypedValueParser, ValueParserFactory};

use crate::{Builder, Client, Error, ErrorKind};

/// `host:port`, a Unix socket, or a URL with its login.
#[derive(Clone)]
pub struct ToolAddress {
    pub(crate) builder: Box<Builder>,
}

// The released argument types have these traits. Only a builder's callbacks lack them, and a URL gives it none.
impl UnwindSafe for ToolAddress {}
impl RefUnwindSafe for ToolAddress {}

impl ToolAddress {
    /// The error does not quote a URL, which may hold a password.
    ///
    /// # Errors
    /// The text is neither an address nor a URL.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.contains("://") {
            let builder = Builder::from_url(text).map_err(|error| error.kind().to_string())?;
            if builder.options.sentinel.is_some() {
                return Err("give the address of a node, not of a Sentinel port".to_owned());
            }
            return Ok(Self { builder: builder.into() });
        }
        let has_port =
            text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
        let is_socket = text.starts_with('/')
            && std::fs::metadata(text).is_ok_and(|file| !file.is_file() && !file.is_dir());
        if has_port || is_socket {
            return Ok(Self { builder: Client::builder([text]).into() });
        }
        Err(format!(
            "'{text}' is no address; expected a host and a port, such as 127.0.0.1:7001, or a redis:// URL"
        ))
    }

    /// The address without the rest of a URL.
    pub fn as_str(&self) -> &str {
        self.builder.options.seeds.first().map_or("", |seed| seed)
    }

    /// The database of a URL.
    pub fn database(&self) -> usize {
        self.builder.options.database.unwrap_or(0)
    }

    /// Whether a URL asks for TLS.
    pub fn is_tls(&self) -> bool {
        self.builder.options.system_roots
    }

    /// Whether a URL has a user or a password.
    pub fn has_login(&self) -> bool {
        self.builder.options.username.is_some() || self.builder.options.password.is_some()
    }

    /// Replaces an error which shows that the port speaks another protocol by its remedy.
    pub fn explain(error: Error) -> Error {
        let text = error.to_string();
        let Some((_, first_byte)) = text.split_once("invalid reply type byte ") else { return error };
        let remedy = match first_byte.get(..4) {
            Some("0x48") => "this is an HTTP port; give the node's client port",
            Some("0x15") => "this port needs TLS; pass --tls and --cacert, or use a rediss:// URL",
            Some(_) | None => "this port does not speak the Redis protocol; give the node's client port",
        };
        Error::new(ErrorKind::Connect(remedy.to_owned()), error.effect())
    }
}

impl fmt::Debug for ToolAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

/// Unlike clap's own parsers, it does not repeat a refused value.
#[derive(Debug, Clone)]
pub struct AddressParser;

impl TypedValueParser for AddressParser {
    type Value = ToolAddress;

    fn parse_ref(
        &self,
        _: &clap::Command,
        _: Option<&clap::Arg>,
        text: &OsStr,
    ) -> Result<ToolAddress, clap::Error> {
        ToolAddress::parse(&text.to_string_lossy()).map_err(|reason| {
            clap::Error::raw(clap::error::ErrorKind::ValueValidation, format!("{reason}\n"))
        })
    }
}

impl ValueParserFactory for ToolAddress {
    type Parser = AddressParser;

    fn value_parser() -> AddressParser {
        AddressParser
    }
}
