//! A socket to a server: connecting, the handshake, and reading frames.

use std::fmt::Debug;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use nuthatch_proto::resp::{Frame, FrameDecoder, encode_request};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use super::{Environment, dial};
use crate::credentials::Credentials;
use crate::error::ErrorKind;
use crate::events::Connected;
use crate::router::field;

const READ_SIZE: usize = 16 * 1024;
/// An empty buffer that has grown beyond this is freed.
pub(super) const BUFFER_KEPT: usize = 1024 * 1024;

pub(crate) trait Io: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Io for T {}

/// TCP, TLS or a Unix socket.
pub(crate) type Socket = Box<dyn Io>;

/// What the handshake sets on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    Default,
    Async,
    InSync,
    Replica,
    Sentinel,
    Tracking,
}

impl Profile {
    pub(crate) const COUNT: usize = 6;
}

/// How the server knows a connection.
pub(crate) struct Identity {
    pub(crate) id: String,
    pub(crate) address: String,
}

impl Identity {
    /// Reads the reply to `CLIENT INFO`. All connections to a Unix socket have the same address.
    fn parse(reply: &Frame) -> Option<Self> {
        let field =
            |name| reply.as_text()?.split(' ').find_map(|field| field.strip_prefix(name)).map(str::to_owned);
        Some(Self { id: field("id=")?, address: field("addr=").filter(|address| !address.ends_with(":0"))? })
    }
}

/// An established connection.
pub(crate) struct Wire {
    pub(crate) socket: Socket,
    /// Whether the server speaks RESP3, and so can push.
    pub(crate) resp3: bool,
    /// The credentials that the server accepted last.
    pub(crate) login: Option<Credentials>,
    /// How long the server took to answer `HELLO`.
    pub(super) round_trip: Duration,
    pub(crate) identity: Option<Identity>,
    /// Whether reading or writing has failed.
    pub(crate) is_broken: bool,
    /// The availability zone that the server announced.
    pub(crate) zone: Option<String>,
    /// Whether the server is a member of a cluster with `cluster-layout single`.
    single_layout: bool,
    pub(crate) connected: Option<Connected>,
    /// Set whenever bytes arrive.
    pub(super) received: bool,
    decoder: FrameDecoder,
    input: BytesMut,
}

impl Wire {
    pub(super) fn new(socket: Socket) -> Self {
        let (decoder, input) = Default::default();
        Self {
            socket,
            resp3: false,
            login: None,
            round_trip: Duration::ZERO,
            identity: None,
            is_broken: false,
            zone: None,
            single_layout: false,
            connected: None,
            received: false,
            decoder,
            input,
        }
    }

    /// Connects and runs the handshake, all within `limit`.
    pub(crate) async fn open(
        address: &str,
        environment: &Environment,
        profile: Profile,
        limit: Duration,
    ) -> Result<Self, ErrorKind> {
        let options = &environment.options;
        let open = async {
            let tls = match &options.tls_provider {
                Some(provide) => Some(provide().await?),
                None => options.tls.clone(),
            };
            let socket = dial::connect(address, tls.as_ref(), options).await;
            let mut wire = Self::new(socket.map_err(|error| ErrorKind::Connect(error.to_string()))?);
            wire.handshake(environment, profile).await?;
            Ok(wire)
        };
        timeout(limit, open).await.map_err(|_| ErrorKind::Connect("timed out".into()))?
    }

    async fn handshake(&mut self, environment: &Environment, profile: Profile) -> Result<(), ErrorKind> {
        let options = &environment.options;
        if profile == Profile::Sentinel {
            return match self.hello(options.sentinel_credentials.clone()).await {
                Err(ErrorKind::Handshake(text)) if text.starts_with("NOAUTH") => {
                    self.log_in(environment).await
                }
                result => result,
            };
        }
        self.log_in(environment).await?;
        if self.single_layout && !environment.hides_cluster.load(Ordering::Relaxed) {
            // If the user may not say this, the client treats the node as a standalone server.
            self.ask(&["CLIENT", "CAPA", "cluster"]).await?;
        }
        match options.database {
            None => {}
            // A login may have selected another. Users and proxies without SELECT must still be able to connect.
            Some(0) => _ = self.ask(&["SELECT", "0"]).await?,
            Some(database) => self.require(&["SELECT", &database.to_string()]).await?,
        }
        if let Some(name) = &options.name {
            self.require(&["CLIENT", "SETNAME", name]).await?;
        }
        let setup: &[&str] = match profile {
            Profile::Async => &["CLIENT", "DURABILITY", "ASYNC"],
            Profile::InSync => &["CLIENT", "DURABILITY", "INSYNC"],
            Profile::Replica if options.sentinel.is_none() => &["READONLY"],
            Profile::Tracking if self.resp3 => &["CLIENT", "TRACKING", "ON"],
            Profile::Tracking => return Err(ErrorKind::Handshake("the near cache needs RESP3".into())),
            Profile::Default | Profile::Replica | Profile::Sentinel => return Ok(()),
        };
        self.require(setup).await
    }

    /// Reports why the connection ends.
    pub(crate) fn report_end(&mut self, reason: &ErrorKind) {
        if let Some(mut connected) = self.connected.take() {
            connected.reason = reason.clone();
        }
    }

    /// Closes this side, and returns when the server has closed its own.
    pub(crate) async fn drain(&mut self) {
        let _ = self.socket.shutdown().await;
        let _ = tokio::io::copy(&mut self.socket, &mut tokio::io::sink()).await;
    }

    async fn log_in(&mut self, environment: &Environment) -> Result<(), ErrorKind> {
        let options = &environment.options;
        let untrimmed = options.untrimmed_password.clone().filter(|_| options.credentials.is_none());
        match self.hello(environment.login().await?).await {
            Err(ErrorKind::Handshake(text)) if text.starts_with("WRONGPASS") && untrimmed.is_some() => {
                self.hello(Credentials::from_parts(options.username.clone(), untrimmed)).await
            }
            result => result,
        }
    }

    /// Agrees on RESP3 and authenticates; falls back to RESP2 with a server that does not know `HELLO 3`.
    async fn hello(&mut self, login: Option<Credentials>) -> Result<(), ErrorKind> {
        let hello: &[&str] = match &login {
            Some(login) => {
                &["HELLO", "3", "AUTH", login.username.as_deref().unwrap_or("default"), &login.password]
            }
            None => &["HELLO", "3"],
        };
        let sent = Instant::now();
        let reply = self.ask(hello).await?;
        self.round_trip = sent.elapsed();
        self.login.clone_from(&login);
        let Some(refusal) = reply.as_error() else {
            self.resp3 = true;
            self.single_layout = field(&reply, "cluster_layout") == Some("single");
            self.zone = field(&reply, "availability_zone").map(str::to_owned);
            return self.introduce(&reply).await;
        };
        if !knows_no_resp3(refusal) {
            return Err(ErrorKind::Handshake(refusal.to_owned()));
        }
        match login {
            None => Ok(()),
            Some(login) => self.require(&login.auth_command()).await,
        }
    }

    /// Works on if the user lacks the permissions.
    async fn introduce(&mut self, hello: &Frame) -> Result<(), ErrorKind> {
        let commands: [(_, &[&str]); 3] = [
            ([7, 2], &["CLIENT", "SETINFO", "LIB-NAME", env!("CARGO_PKG_NAME")]),
            ([7, 2], &["CLIENT", "SETINFO", "LIB-VER", env!("CARGO_PKG_VERSION")]),
            ([6, 2], &["CLIENT", "INFO"]),
        ];
        let version = field(hello, "version").unwrap_or_default().split('.');
        let mut sent = 0;
        for (since, command) in commands {
            // An older server would count the command as an error.
            if version.clone().map(|number| number.parse().unwrap_or(0_u32)).ge(since) {
                self.send(command).await?;
                sent += 1;
            }
        }
        for _ in 0..sent {
            self.identity = Identity::parse(&self.reply().await?);
        }
        Ok(())
    }

    async fn require(&mut self, command: &[&str]) -> Result<(), ErrorKind> {
        let reply = self.ask(command).await?;
        reply.as_error().map_or(Ok(()), |refusal| Err(ErrorKind::Handshake(refusal.to_owned())))
    }

    /// Sends one command and reads its reply.
    pub(crate) async fn ask(&mut self, command: &[&str]) -> Result<Frame, ErrorKind> {
        self.send(command).await?;
        self.reply().await
    }

    async fn reply(&mut self) -> Result<Frame, ErrorKind> {
        loop {
            let frame = self.frame().await?;
            if !matches!(frame, Frame::Push(_)) {
                return Ok(frame);
            }
        }
    }

    pub(crate) async fn send(&mut self, command: &[impl AsRef<[u8]>]) -> Result<(), ErrorKind> {
        let mut request = Vec::new();
        encode_request(&mut request, command);
        self.socket.write_all(&request).await.map_err(|error| lost(&error))?;
        self.socket.flush().await.map_err(|error| lost(&error))
    }

    /// The next reply or push. Cancel-safe.
    pub(crate) async fn frame(&mut self) -> Result<Frame, ErrorKind> {
        poll_fn(|cx| self.poll_frame(cx)).await
    }

    pub(super) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, ErrorKind>> {
        loop {
            if !self.input.is_empty() {
                let (read, frame) = self.decoder.decode(&self.input)?;
                self.input.advance(read);
                if let Some(frame) = frame {
                    return Poll::Ready(Ok(frame));
                }
            }
            if self.input.is_empty() && self.input.try_reclaim(BUFFER_KEPT) {
                self.input = BytesMut::new();
            }
            self.input.reserve(READ_SIZE);
            ended(ready!(pin!(self.socket.read_buf(&mut self.input)).poll(cx)))?;
            self.received = true;
        }
    }
}

pub(crate) fn stalled() -> ErrorKind {
    ErrorKind::Lost("the server is not responding".into())
}

pub(super) fn lost(error: &io::Error) -> ErrorKind {
    ErrorKind::Lost(error.to_string())
}

/// How many bytes moved; none at all means that the server closed the connection.
pub(crate) fn ended(moved: io::Result<usize>) -> Result<usize, ErrorKind> {
    match moved {
        Ok(0) => Err(ErrorKind::Lost("closed by the server".into())),
        Ok(moved) => Ok(moved),
        Err(error) => Err(lost(&error)),
    }
}

/// Whether the refusal of `HELLO 3` means that only RESP2 is spoken, not that the client is unwelcome.
fn knows_no_resp3(refusal: &str) -> bool {
    refusal.starts_with("NOPROTO") || (refusal.starts_with("ERR") && refusal.contains("unknown"))
}
