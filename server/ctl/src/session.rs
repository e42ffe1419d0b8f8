//! The connection flags, and the connections to a cluster's nodes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

use nuthatch_client::{Builder, Client, ErrorKind, Frame, Login, ToolAddress};

use crate::Error;

/// Short, so that a hung node delays a report only a little.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than any change takes the cluster, including a forced recovery.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    /// Any node of the cluster; a `redis://` URL or `-h HOST -p PORT` works too. Commands that can be undone default to 127.0.0.1:6379
    #[arg(value_name = "HOST:PORT")]
    address: ToolAddress,
    #[command(flatten)]
    login: Login,
}

/// Renames the address in the help of a subcommand that needs the standby's.
pub(crate) fn names_standby(argument: clap::Arg) -> clap::Arg {
    if argument.get_id() != "address" {
        return argument;
    }
    argument.value_name("STANDBY").help("HOST:PORT of any node of the standby cluster")
}

// Not a doc comment, which clap would print: the login at the other cluster of a standby pair.
#[derive(clap::Args)]
pub(crate) struct PeerLogin {
    /// The user at the other cluster of a standby pair [default: --user]
    #[arg(long, value_name = "USER")]
    peer_user: Option<String>,
    /// That user's password [default: $NUTHATCH_PEER_AUTH, or else --password]
    #[arg(long, value_name = "PASSWORD")]
    peer_password: Option<String>,
}

impl std::fmt::Debug for PeerLogin {
    /// Leaves out the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerLogin").field("peer_user", &self.peer_user).finish_non_exhaustive()
    }
}

pub(crate) struct Session {
    /// For commands that are answered at once.
    pub(crate) reads: Client,
    /// For commands that wait for the cluster.
    pub(crate) changes: Client,
    pub(crate) seed: String,
    pub(crate) is_tls: bool,
    /// The known nodes. The first one gets the commands that any node can answer.
    contacts: RefCell<VecDeque<String>>,
}

impl Target {
    pub(crate) async fn connect(&self) -> Result<Session, Error> {
        let address = self.address.as_str();
        self.open(address, self.login.builder_like(&self.address, address)?, "").await
    }

    /// Connects to another cluster with the same TLS flags.
    pub(crate) async fn connect_peer(&self, address: &str, login: &PeerLogin) -> Result<Session, Error> {
        let mut builder =
            self.login.builder_like(&self.address, address)?.password_from_env("NUTHATCH_PEER_AUTH");
        if let Some(user) = &login.peer_user {
            builder = builder.username(user);
        }
        if let Some(password) = &login.peer_password {
            builder = builder.password(password);
        }
        let hint = " (for a different login there, pass --peer-user and --peer-password)";
        self.open(address, builder, hint).await
    }

    async fn open(&self, address: &str, builder: Builder, login_hint: &str) -> Result<Session, Error> {
        let builder = builder.direct().connect_timeout(READ_TIMEOUT);
        let connect = async |timeout| {
            let connected = builder.clone().deadline(timeout).stall_timeout(timeout).connect().await;
            let address = address.to_owned();
            connected.map_err(|error| Error::Connect {
                address,
                reason: reason(&ToolAddress::explain(error), login_hint),
            })
        };
        Ok(Session {
            reads: connect(READ_TIMEOUT).await?,
            changes: connect(CHANGE_TIMEOUT).await?,
            seed: address.to_owned(),
            is_tls: self.login.is_tls() || self.address.is_tls(),
            contacts: RefCell::new([address.to_owned()].into()),
        })
    }
}

fn reason(error: &nuthatch_client::Error, login_hint: &str) -> String {
    if let ErrorKind::NoCluster(cause) = error.kind() {
        return cause.clone();
    }
    let code = if let ErrorKind::Handshake(text) = error.kind() { text.split(' ').next() } else { None };
    match code {
        Some("NOAUTH") => {
            format!("the node requires a password; set REDISCLI_AUTH or pass --password{login_hint}")
        }
        Some("WRONGPASS" | "DENIED") => format!("{}{login_hint}", error.kind()),
        _ => error.kind().to_string(),
    }
}

impl Session {
    /// Adds nodes to turn to when the present contact fails.
    pub(crate) fn learn<'a>(&self, addresses: impl Iterator<Item = &'a String>) {
        let mut contacts = self.contacts.borrow_mut();
        for address in addresses {
            if !contacts.contains(address) {
                contacts.push_back(address.clone());
            }
        }
    }

    /// Stops using these nodes, unless no other is known.
    pub(crate) fn avoid(&self, addresses: &[&str]) {
        let mut contacts = self.contacts.borrow_mut();
        let stays = |contact: &String| !addresses.contains(&contact.as_str());
        if contacts.iter().any(stays) {
            contacts.retain(stays);
        }
    }

    /// Stops using the present contact. Returns false if it is the last.
    pub(crate) fn drop_contact(&self) -> bool {
        let mut contacts = self.contacts.borrow_mut();
        contacts.len() > 1 && contacts.pop_front().is_some()
    }

    /// The ID of the node on the command line.
    pub(crate) async fn seed_id(&self) -> Result<String, Error> {
        let id = self.reads.command_at(&self.seed, &["CLUSTER", "MYID"]).await?;
        id.as_text().map(str::to_owned).ok_or(Error::Reply("CLUSTER MYID"))
    }

    /// Runs a command that is answered at once, at any node.
    pub(crate) async fn read(&self, command: &[&str]) -> Result<Frame, Error> {
        self.call(&self.reads, command).await
    }

    /// Runs a command that changes the cluster, at any node.
    pub(crate) async fn change(&self, command: &[&str]) -> Result<Frame, Error> {
        self.call(&self.changes, command).await
    }

    /// After a transient error, the next call goes to another node.
    async fn call(&self, client: &Client, command: &[&str]) -> Result<Frame, Error> {
        let contact = self.contacts.borrow()[0].clone();
        let reply = client.command_at(&contact, command).await.map_err(Error::from);
        if reply.as_ref().is_err_and(Error::is_transient) {
            self.contacts.borrow_mut().rotate_left(1);
        }
        reply
    }
}
