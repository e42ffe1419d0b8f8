//! The methods of [`Connection`] for tests. They panic on I/O errors, unless their name begins with `try`.

use std::io::{BufRead, ErrorKind, Read, Write};

use nuthatch_proto::resp::Frame;

use crate::{Connection, first_error};

impl<S: Read + Write> Connection<S> {
    /// Runs an inline command that must not fail.
    #[track_caller]
    pub fn run(&mut self, line: &str) -> Frame {
        self.send_line(line);
        checked(self.frame().expect("the server answers"), line)
    }

    /// Like [`run`](Self::run), for words that are long or binary.
    #[track_caller]
    pub fn run_words(&mut self, words: &[impl AsRef<[u8]>]) -> Frame {
        checked(self.call(words).expect("the server answers"), &String::from_utf8_lossy(words[0].as_ref()))
    }

    /// Runs commands as one pipeline. None may fail.
    #[track_caller]
    pub fn run_pipeline(&mut self, requests: &[Vec<impl AsRef<str>>]) -> Vec<Frame> {
        let replies = self.ask_all(requests).expect("the server answers");
        assert_eq!(first_error(&replies), None);
        replies
    }

    /// Sends raw bytes.
    #[track_caller]
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.write_all(bytes.as_ref()).expect("the server reads");
    }

    /// Sends an inline command.
    #[track_caller]
    pub fn send_line(&mut self, line: &str) {
        self.send(format!("{line}\r\n"));
    }

    /// Reads a line, without its end. Returns an empty string if the server has closed the connection.
    #[track_caller]
    pub fn hear(&mut self) -> String {
        let mut line = String::new();
        self.read_line(&mut line).expect("the server answers");
        line.trim_end().to_owned()
    }

    /// Like [`hear`](Self::hear), but the connection must be open.
    #[track_caller]
    pub fn line(&mut self) -> String {
        assert!(!self.fill_buf().expect("the server answers").is_empty(), "the connection is closed");
        self.hear()
    }

    /// Reads a bulk string, without trailing white space.
    #[track_caller]
    pub fn bulk(&mut self) -> String {
        let len: usize = self.line().trim_start_matches('$').parse().expect("a length");
        let mut text = vec![0; len + 2];
        self.read_exact(&mut text).expect("the text");
        String::from_utf8(text).expect("text").trim_end().to_owned()
    }

    /// Reads the first line of a reply, or the text of a one-line bulk string.
    #[track_caller]
    pub fn reply(&mut self) -> String {
        let line = self.hear();
        if line.starts_with('$') && line != "$-1" { self.hear() } else { line }
    }

    /// Sends an inline command and reads one line.
    #[track_caller]
    #[must_use = "check the reply, or use `run`"]
    pub fn say(&mut self, line: &str) -> String {
        self.send_line(line);
        self.hear()
    }

    /// Like [`say`](Self::say), but returns `None` if the server is gone.
    pub fn try_say(&mut self, line: &str) -> Option<String> {
        self.write_all(format!("{line}\r\n").as_bytes()).ok()?;
        let mut reply = String::new();
        self.read_line(&mut reply).ok()?;
        reply.strip_suffix("\r\n").map(str::to_owned)
    }

    /// Sends an inline command and reads its [`reply`](Self::reply).
    #[track_caller]
    #[must_use = "check the reply, or use `run`"]
    pub fn query(&mut self, line: &str) -> String {
        self.send_line(line);
        self.reply()
    }

    /// Sends raw bytes and asserts what comes back.
    #[track_caller]
    pub fn check(&mut self, request: impl AsRef<[u8]>, expected: impl AsRef<[u8]>) {
        self.send(request);
        self.expect(expected);
    }

    /// Sends inline commands and asserts the reply to each.
    #[track_caller]
    pub fn talk(&mut self, transcript: &[(&str, &str)]) {
        for (command, reply) in transcript {
            self.check(format!("{command}\r\n"), format!("{reply}\r\n"));
        }
    }

    /// Asserts the next bytes.
    #[track_caller]
    pub fn expect(&mut self, expected: impl AsRef<[u8]>) {
        let shown = |bytes: &[u8]| bytes[..bytes.len().min(500)].escape_ascii().to_string();
        let expected = expected.as_ref();
        let mut received = vec![0; expected.len()];
        if let Err(error) = self.read_exact(&mut received) {
            panic!("{error} instead of {}", shown(expected));
        }
        assert!(received == expected, "{} instead of {}", shown(&received), shown(expected));
    }

    /// Asserts that the server closes the connection without sending more.
    #[track_caller]
    pub fn expect_closed(&mut self) {
        let mut rest = Vec::new();
        match self.read_to_end(&mut rest) {
            Ok(_) => assert_eq!(String::from_utf8_lossy(&rest), ""),
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
        }
    }
}

#[track_caller]
fn checked(reply: Frame, request: &str) -> Frame {
    assert_eq!(first_error(std::slice::from_ref(&reply)), None, "{request:.200}");
    reply
}
