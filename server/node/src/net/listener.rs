//! Listens, turns away who may not come in, and hands each connection to the least-loaded IO thread.
//!
//! Sockets are opened before anything else of the node starts, so a taken port is an error at once. A connection over the
//! limit, or one that protected mode keeps out, gets its error if the socket takes it and is closed; it is never waited for.
//! When the system has no descriptors left, accepting pauses instead of spinning.

use std::io::{self, Write};
use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nuthatch_budget::Share;
use nuthatch_config::Config;
use nuthatch_config::Settings;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::UnixListener;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::io_thread::IoThread;
use crate::clients::users::Users;
use crate::sys::memory::BUDGET;
use crate::sys::{clock, limits};
use crate::telemetry::Telemetry;
use crate::transport::stream::Accepted;
use crate::transport::tls::Tls;

/// How long to wait when the system has no descriptor left for another connection.
const BACK_OFF: Duration = Duration::from_millis(100);

/// How long to keep silent about it after that was said.
const SAY_AGAIN: Duration = Duration::from_secs(60);

/// How many refused TLS clients may be in the handshake that their error needs. Further ones are just closed.
const TLS_REFUSALS_MAX: usize = 4;

const TOO_MANY: &str = "-ERR max number of clients reached\r\n";

const DENIED: &str = "-DENIED Redis is running in protected mode because protected mode is enabled and no password is set \
for the default user. In this mode connections are only accepted from the loopback interface. If you want to connect from \
external computers to Redis you may adopt one of the following solutions: 1) Just disable protected mode sending the \
command 'CONFIG SET protected-mode no' from the loopback interface by connecting to Redis from the same host the server \
is running, however MAKE SURE Redis is not publicly accessible from internet if you do so. Use CONFIG REWRITE to make \
this change permanent. 2) Alternatively you can just disable the protected mode by editing the Redis configuration \
file, and setting the protected mode option to 'no', and then restarting the server. 3) If you started the server \
manually just for testing, restart it with the '--protected-mode no' option. 4) Set up an authentication password for \
the default user. NOTE: You only need to do one of the above things in order for the server to start accepting \
connections from the outside.\r\n";

/// The same two for Memcached clients.
const MEMCACHED_TOO_MANY: &str = "ERROR Too many open connections\r\n";
const MEMCACHED_DENIED: &str = "SERVER_ERROR protected mode accepts only local clients while the Memcached port needs no \
login; set a password and no memcached-user, or set protected-mode no\r\n";

/// A socket that clients connect to.
pub(crate) enum Listener {
    Tcp(TcpListener),
    Tls(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    fn is_memcached(&self, settings: &Settings) -> bool {
        let (Self::Tcp(listener) | Self::Tls(listener)) = self else { return false };
        let memcached = &settings.memcached;
        listener
            .local_addr()
            .is_ok_and(|address| [memcached.port, memcached.tls_port].contains(&address.port()))
    }

    async fn accept(&self) -> io::Result<(Accepted, IpAddr)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((Accepted::Tcp(stream.into_std()?), peer.ip()))
            }
            Self::Tls(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((Accepted::Tls(stream.into_std()?), peer.ip()))
            }
            Self::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                Ok((Accepted::Unix(stream.into_std()?), Ipv4Addr::LOCALHOST.into()))
            }
        }
    }
}

/// Who connects to a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Clients {
    Resp,
    /// With `memcached-user`, they need no password even if the default user has one.
    Memcached {
        has_user: bool,
    },
}

/// Accepts until the socket is shut or the task dropped.
pub(crate) async fn accept(
    listener: Listener,
    tls: &Arc<Tls>,
    config: &Config,
    users: &Users,
    telemetry: &Telemetry,
    threads: &[IoThread],
) {
    let mut refusals = JoinSet::new();
    let mut said: Option<Instant> = None;
    let mut denial_logged: Option<Instant> = None;
    let is_memcached = listener.is_memcached(&config.settings());
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let clients = if is_memcached {
                    Clients::Memcached { has_user: users.memcached_user().is_some() }
                } else {
                    Clients::Resp
                };
                if let Some((stream, error)) = admit(stream, peer, clients, config, users, telemetry, threads)
                {
                    if [DENIED, MEMCACHED_DENIED].contains(&error)
                        && denial_logged.is_none_or(|at| at.elapsed() >= SAY_AGAIN)
                    {
                        // Many clients hide the reply, and show only misses or a closed connection.
                        let remedy = if is_memcached {
                            "set a password and no memcached-user"
                        } else {
                            "set a password"
                        };
                        tracing::warn!(%peer, "Protected mode has refused a connection; {remedy}, or set protected-mode no");
                        denial_logged = Some(clock::monotonic());
                    }
                    refuse(stream, error, tls, &mut refusals);
                }
            }
            // It was shut: the node listens elsewhere.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
            Err(error) => {
                let now = clock::monotonic();
                if said.is_none_or(|said| now.saturating_duration_since(said) >= SAY_AGAIN) {
                    tracing::warn!(%error, "Cannot accept a client connection");
                    said = Some(now);
                }
                tokio::time::sleep(BACK_OFF).await;
            }
        }
    }
}

/// Hands the connection to a thread, or returns it with the error to refuse it with.
fn admit(
    stream: Accepted,
    peer: IpAddr,
    kind: Clients,
    config: &Config,
    users: &Users,
    telemetry: &Telemetry,
    threads: &[IoThread],
) -> Option<(Accepted, &'static str)> {
    let settings = config.settings();
    let clients = threads.iter().map(IoThread::load).sum::<usize>();
    let refusal = if let Some(refusal) = denial(&settings, kind, users.is_open(), peer) {
        Some(refusal)
    } else if clients >= settings.maxclients || !limits::has_descriptor(clients) {
        Some(if kind == Clients::Resp { TOO_MANY } else { MEMCACHED_TOO_MANY })
    } else {
        None
    };
    if let Some(refusal) = refusal {
        telemetry.connection_rejected();
        return Some((stream, refusal));
    }
    telemetry.connection_received();
    if prepare(&stream, settings.tcp_keepalive).is_ok()
        && let Some(thread) = threads.iter().min_by_key(|thread| thread.load())
    {
        thread.adopt(stream);
    }
    None
}

/// Writes as much of the error as the socket takes at once.
fn refuse(stream: Accepted, error: &'static str, tls: &Arc<Tls>, refusals: &mut JoinSet<io::Result<usize>>) {
    while refusals.try_join_next().is_some() {}
    match stream {
        Accepted::Tcp(mut stream) => _ = stream.write(error.as_bytes()),
        Accepted::Unix(mut stream) => _ = stream.write(error.as_bytes()),
        Accepted::Tls(_) if refusals.len() >= TLS_REFUSALS_MAX => {}
        Accepted::Tls(stream) => {
            let tls = Arc::clone(tls);
            refusals.spawn(async move {
                stream.set_nodelay(true)?;
                tls.accept_client(TcpStream::from_std(stream)?).await?.try_write(error.as_bytes())
            });
        }
    }
}

/// What a peer is told that is kept out because it is not of this machine.
fn denial(settings: &Settings, kind: Clients, is_open: bool, peer: IpAddr) -> Option<&'static str> {
    if peer.to_canonical().is_loopback() || !settings.protected_mode {
        return None;
    }
    match kind {
        Clients::Resp => is_open.then_some(DENIED),
        Clients::Memcached { has_user } => (is_open || has_user).then_some(MEMCACHED_DENIED),
    }
}

fn prepare(stream: &Accepted, keepalive: u32) -> io::Result<()> {
    let (Accepted::Tcp(stream) | Accepted::Tls(stream)) = stream else { return Ok(()) };
    stream.set_nodelay(true)?;
    if BUDGET.process_limit().is_some() {
        // A container pays for them, and slow readers fill their sockets faster than the node can measure.
        let _ = crate::sys::os::limit_unsent(
            &SockRef::from(stream),
            BUDGET.share(Share::Socket).clamp(16 << 10, 4 << 20) as u32,
        );
    }
    if keepalive > 0 {
        let idle = Duration::from_secs(keepalive.into());
        let between = Duration::from_secs((keepalive / 3).max(1).into());
        let probes = TcpKeepalive::new().with_time(idle).with_interval(between).with_retries(3);
        SockRef::from(stream).set_tcp_keepalive(&probes)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use nuthatch_config::{Config, Program, Request};

    use super::*;
    use crate::transport::bind::listen;

    fn settings(arguments: &[&str]) -> Settings {
        let arguments: Vec<_> = arguments.iter().map(|&a| a.to_owned()).collect();
        match Config::from_arguments(Program::Server, &arguments) {
            Ok(Request::Run(config)) => Settings::clone(&config.settings()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn protected_mode_lets_in_the_same_machine_or_who_has_a_password() {
        let (near, far) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([10, 0, 0, 1]));
        assert_eq!(denial(&settings(&[]), Clients::Resp, true, near), None);
        assert_eq!(denial(&settings(&[]), Clients::Resp, true, far), Some(DENIED));
        assert_eq!(
            denial(&settings(&[]), Clients::Resp, true, "::ffff:127.0.0.1".parse().expect("an address")),
            None
        );
        assert_eq!(denial(&settings(&["--protected-mode", "no"]), Clients::Resp, true, far), None);
        assert_eq!(denial(&settings(&[]), Clients::Resp, false, far), None);
    }

    #[test]
    fn protected_mode_covers_the_user_of_anonymous_memcached_clients() {
        let far = IpAddr::from([10, 0, 0, 1]);
        for (has_user, is_open, is_denied) in
            [(false, false, false), (false, true, true), (true, false, true)]
        {
            let denial = denial(&settings(&[]), Clients::Memcached { has_user }, is_open, far);
            assert_eq!(denial, is_denied.then_some(MEMCACHED_DENIED));
        }
    }

    #[test]
    #[ignore = "needs ip_nonlocal_bind off"]
    fn an_address_with_a_dash_may_be_absent() {
        let listeners =
            listen(&settings(&["--port", "0", "--bind", "127.0.0.1", "-192.0.2.1"]), 0).expect("listening");
        assert_eq!(listeners.len(), 1);
        let (name, _) =
            listen(&settings(&["--port", "0", "--bind", "192.0.2.1"]), 0).expect_err("no such address");
        assert_eq!(name, "192.0.2.1:0");
    }

    #[test]
    #[ignore = "needs all of 127.0.0.0/8"]
    fn a_port_that_is_chosen_is_the_same_everywhere() {
        let listeners =
            listen(&settings(&["--port", "0", "--bind", "127.0.0.1", "127.0.0.2", "127.0.0.3"]), 0)
                .expect("listening");
        let mut ports: Vec<_> =
            listeners.iter().map(|listener| listener.local_addr().expect("an address").port()).collect();
        assert_eq!(ports.len(), 3);
        ports.dedup();
        assert!(ports.len() == 1 && ports[0] != 0, "{ports:?}");
    }
}
