//! The users in force on this node, and the connections of each.
//!
//! Local users come from the configuration and, on a standalone node, from ACL commands. In a cluster, a record in the
//! topology overrides the local user of its name. Logins and changes share one lock, so no login outlives a deletion.
//! Commands take no lock: each connection checks against the copy in its [`Login`].

pub(crate) mod files;
mod login;
mod members;
mod rate;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use arc_swap::ArcSwap;
use nuthatch_acl::{self as acl, DEFAULT_USER, Options, PasswordHash, Renames, User};
use nuthatch_cluster::topology::{ClusterVersion, GroupId, Topology, UserRecord, UserRecords, UserUpdate};
use nuthatch_config::{Config, OptionSpec, PerUser, option};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::files::{Files, Update};
pub(super) use self::login::Identity;
use self::login::Limits;
pub(crate) use self::login::{Login, LoginError, UserState};
use super::Client;
use crate::sys::clock;
use crate::telemetry::audit::AuditLog;

/// New states by user name; none deletes the user.
pub(crate) type Edits = BTreeMap<String, Option<Arc<User>>>;

/// What another member says of a user that the cluster does not share yet.
#[derive(Debug)]
pub(crate) enum Definition {
    Present(Box<User>),
    Absent,
    /// The member is down, or gave no answer that this release can read.
    Unknown,
}

/// How a connection proves who it is.
#[derive(Clone, Copy)]
pub(crate) enum Credential {
    /// Not at all, which is enough for a user with `nopass`.
    None,
    Password(PasswordHash),
    /// A verified certificate that names the user.
    Certificate,
    /// `memcached-user` names the user.
    Configured,
    /// Another member has authenticated the client. Like any connection, it outlasts the disabling of its user.
    Forwarded,
}

impl Credential {
    fn is_valid_for(self, user: &User) -> bool {
        match self {
            Self::None => user.is_enabled() && user.is_nopass(),
            Self::Password(hash) => user.accepts(&hash),
            Self::Certificate | Self::Configured => user.is_enabled(),
            Self::Forwarded => true,
        }
    }
}

pub(crate) const MEMCACHED_USER: &OptionSpec = option!("memcached-user");

/// All users of a node.
pub(crate) struct Users {
    table: Mutex<Table>,
    saving: Mutex<()>,
    /// The `rename-command` lines in force.
    pub(crate) renames: ArcSwap<Renames>,
    /// Notified when the node has written or read its files.
    pub(crate) files_updated: Notify,
    /// Where logins on both ports, and administrative commands, are recorded.
    pub(crate) audit: Option<AuditLog>,
}

/// The users at one moment.
#[derive(Default)]
pub(crate) struct Table {
    in_force: BTreeMap<String, Arc<UserState>>,
    local: acl::Users,
    /// Changes with `local`.
    revision: u64,
    /// On a proxy-only node, the local users of a member.
    of_members: Option<acl::Users>,
    own_renames: Renames,
    /// Names that a restart may read from this node's files.
    in_files: BTreeSet<String>,
    files: Files,
    /// Whether this node's files count for the cluster, and the cluster's version can record them.
    is_data_node: bool,
    records_files: bool,
    agreed: Arc<UserRecords>,
    cluster: Option<GroupId>,
    /// `user-database`.
    local_databases: PerUser,
    agreed_databases: Option<PerUser>,
    /// How many databases the cluster has, once it serves slots.
    database_count: Option<usize>,
    own_database_count: usize,
    options: Options,
    requirepass: Option<String>,
    /// Connections, commands per second, and CPU weights.
    local_limits: [PerUser; 3],
    agreed_limits: [Option<PerUser>; 3],
    /// [`MEMCACHED_USER`] in this node's configuration, and in a member's.
    local_memcached_user: Option<String>,
    agreed_memcached_user: Option<String>,
    has_memcached_port: bool,
}

#[cfg(test)]
impl Default for Users {
    fn default() -> Self {
        Self::of(Table::default())
    }
}

impl Users {
    pub(crate) fn new(config: &Config, audit: Option<AuditLog>) -> Self {
        let (settings, local) = (config.settings(), config.declared().users.clone());
        if let Some((default, password)) = local.get(DEFAULT_USER).zip(settings.requirepass.as_ref())
            && !default.passwords().contains(&PasswordHash::of(password.as_bytes()))
        {
            tracing::warn!("The rules of the default user override requirepass");
        }
        if let Some(path) = settings.acl.file.as_ref().filter(|_| local.is_empty()) {
            tracing::warn!(path = %path.display(), "The ACL file declares no users");
        }
        let users = Self::of(Table {
            in_files: local.keys().cloned().collect(),
            files: Files::new(config),
            revision: clock::seed().unwrap_or_default(),
            of_members: settings.proxy.only.then(acl::Users::new),
            own_renames: config.declared().renames.clone(),
            is_data_node: !settings.proxy.only && !settings.cluster.witness,
            local,
            own_database_count: settings.databases,
            has_memcached_port: settings.memcached.is_enabled(),
            local_memcached_user: config.configured_value(MEMCACHED_USER),
            options: settings.acl.options,
            requirepass: settings.requirepass.clone(),
            ..Table::default()
        });
        users.configure(config);
        Self { audit, ..users }
    }

    fn of(mut table: Table) -> Self {
        let default = User::unrestricted(table.requirepass.as_deref(), table.options);
        table.local.entry(DEFAULT_USER.to_owned()).or_insert_with(|| Arc::new(default));
        for (name, user) in table.local.clone() {
            table.install(&name, Some(user));
        }
        let renames = ArcSwap::from_pointee(table.own_renames.clone());
        Self {
            table: Mutex::new(table),
            saving: Mutex::default(),
            renames,
            files_updated: Notify::new(),
            audit: None,
        }
    }

    /// Applies changed options.
    pub(crate) fn configure(&self, config: &Config) {
        let mut table = self.table.lock();
        // Read under the lock, so that a slower CONFIG SET cannot restore an old password.
        let settings = config.settings();
        table.options = settings.acl.options;
        let limits = [
            settings.acl.max_connections.clone(),
            settings.acl.max_rate.clone(),
            settings.acl.cpu_weights.clone(),
        ];
        table.local_databases.clone_from(&settings.acl.databases);
        if table.local_limits != limits {
            table.local_limits = limits;
            table.apply_limits();
        }
        if table.requirepass != settings.requirepass {
            table.requirepass.clone_from(&settings.requirepass);
            let default =
                table.local.get(DEFAULT_USER).map(|user| user.with_password(settings.requirepass.as_deref()));
            table.set_local(DEFAULT_USER, default.map(Arc::new));
        }
    }

    /// Applies the users and limits of a topology. Call it before any command is routed by that topology.
    pub(crate) fn follow(&self, topology: &Topology) {
        let mut table = self.table.lock();
        if table.cluster.replace(topology.origin()) != Some(topology.origin()) {
            // Leaving a cluster must neither open the node nor lock its operator out.
            if table.of_members.is_none() {
                table.local = table.all();
                table.revision = table.revision.wrapping_add(1);
            }
            let former = mem::take(&mut table.agreed);
            former.keys().for_each(|name| table.install_local(name));
        }
        table.records_files = table.is_data_node && topology.version() >= ClusterVersion::V9;
        let limits = [
            option!("user-max-connections"),
            option!("user-max-commands-per-second"),
            option!("user-cpu-weight"),
        ]
        .map(|option| topology.setting(option.name)?.parse().ok());
        if table.agreed_limits != limits {
            table.agreed_limits = limits;
            table.apply_limits();
        }
        table.agreed_databases =
            topology.setting(option!("user-database").name).and_then(|text| text.parse().ok());
        if table.has_memcached_port {
            table.agreed_memcached_user = topology
                .nodes()
                .find_map(|node| topology.configured(node.id, MEMCACHED_USER.name))
                .map(str::to_owned);
        }
        table.database_count = (topology.assigned() > 0).then(|| topology.databases());
        if !Arc::ptr_eq(&table.agreed, topology.users()) {
            table.adopt(topology.users());
        }
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        self.table.lock().get(name)
    }

    pub(crate) fn all(&self) -> acl::Users {
        self.table.lock().all()
    }

    /// Has `write` store all users in a file. Saves take turns, so that an older state never replaces a newer one.
    pub(crate) fn save<T, E>(
        &self,
        update: Update,
        config: &Config,
        write: impl FnOnce(acl::Users) -> Result<T, E>,
    ) -> Result<T, E> {
        let _turn = self.saving.lock();
        let all = self.all();
        write(all.clone()).inspect(|_| self.note_in_file(update, &all, config))
    }

    pub(crate) fn note_in_file(&self, update: Update, users: &acl::Users, config: &Config) {
        let mut table = self.table.lock();
        table.in_files.extend(users.keys().cloned());
        table.files.update(update, users, config);
        self.files_updated.notify_one();
    }

    pub(crate) fn with_files<R>(&self, read: impl FnOnce(&Files) -> R) -> R {
        read(&self.table.lock().files)
    }

    /// Whether the cluster keeps digests of this node's files.
    pub(crate) fn records_files(&self) -> bool {
        self.table.lock().records_files
    }

    pub(crate) fn count(&self) -> usize {
        self.table.lock().in_force.len()
    }

    pub(crate) fn states(&self) -> Vec<Arc<UserState>> {
        self.table.lock().in_force.values().cloned().collect()
    }

    /// Whether the cluster's metadata defines the user.
    pub(crate) fn is_agreed(&self, name: &str) -> bool {
        self.table.lock().is_agreed(name)
    }

    /// The user of Memcached clients that do not log in, unless that is the default user.
    pub(crate) fn memcached_user(&self) -> Option<String> {
        let table = self.table.lock();
        table
            .local_memcached_user
            .as_ref()
            .or(table.agreed_memcached_user.as_ref())
            .filter(|name| !name.is_empty())
            .cloned()
    }

    /// Whether a connection needs no password.
    pub(crate) fn is_open(&self) -> bool {
        self.verify(DEFAULT_USER, Credential::None).is_some()
    }

    /// The user, if it could log in with that credential.
    pub(crate) fn verify(&self, name: &str, credential: Credential) -> Option<Arc<User>> {
        self.get(name.as_bytes()).filter(|user| credential.is_valid_for(user))
    }

    /// Makes the client a connection of that user, and returns its `user-database` too. After a failure it keeps its former user.
    pub(crate) fn log_in(
        &self,
        client: &Arc<Client>,
        name: &[u8],
        credential: Credential,
    ) -> Result<(Login, Option<usize>), LoginError> {
        let table = self.table.lock();
        let state = table.state(name).filter(|state| credential.is_valid_for(&state.user()));
        let state = state.ok_or(LoginError::WrongPassword)?;
        let database = table
            .agreed_databases
            .as_ref()
            .unwrap_or(&table.local_databases)
            .get(&state.name)
            .map(|db| db as usize);
        if let Some(db) = database
            .filter(|&db| db >= table.own_database_count.min(table.database_count.unwrap_or(usize::MAX)))
        {
            return Err(LoginError::NoDatabase(db));
        }
        Ok((state.admit(client)?, database))
    }

    /// Computes and applies edits atomically, on this node only.
    pub(crate) fn edit<E>(&self, plan: impl FnOnce(&Table) -> Result<Edits, E>) -> Result<(), E> {
        let mut table = self.table.lock();
        for (name, user) in plan(&table)? {
            table.set_local(&name, user);
        }
        Ok(())
    }

    /// Updates that change no rules. They mark the shared users in this node's files as configured, and store the digests that
    /// `to_store` makes of those of the files.
    pub(crate) fn unpinned(
        &self,
        mut to_store: impl FnMut(&str, &UserRecord, Vec<u64>) -> Option<Vec<u64>>,
    ) -> Vec<UserUpdate> {
        let table = self.table.lock();
        let pin = |(name, record): (&String, &UserRecord)| {
            let configured = table.in_files.contains(name);
            let own = table.records_files.then(|| table.files.users.digests(name));
            let replaced = own.and_then(|own| to_store(name, record, own)).unwrap_or_default();
            let is_new = (configured && !record.configured) || !replaced.is_empty();
            is_new.then(|| UserUpdate {
                name: name.clone(),
                rules: record.rules.clone(),
                configured,
                expected: record.revision,
                replaced,
            })
        };
        table.agreed.iter().filter_map(pin).collect()
    }

    /// Computes edits as updates of the topology, which rejects them if the users change first.
    pub(crate) fn updates<E>(
        &self,
        plan: impl FnOnce(&Table) -> Result<Edits, E>,
    ) -> Result<Vec<UserUpdate>, E> {
        let table = self.table.lock();
        let update = |(name, user): (String, Option<Arc<User>>)| UserUpdate {
            rules: user.map(|user| user.to_string()),
            configured: table.in_files.contains(&name),
            expected: table.agreed.get(&name).map(|record| record.revision).unwrap_or_default(),
            replaced: table.replaced(&name),
            name,
        };
        Ok(plan(&table)?.into_iter().map(update).collect())
    }
}

impl Table {
    fn state(&self, name: &[u8]) -> Option<&Arc<UserState>> {
        self.in_force.get(str::from_utf8(name).ok()?)
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        self.state(name).map(|state| state.user())
    }

    pub(crate) fn all(&self) -> acl::Users {
        self.in_force.iter().map(|(name, state)| (name.clone(), state.user())).collect()
    }

    pub(crate) fn is_agreed(&self, name: &str) -> bool {
        self.agreed.contains_key(name)
    }

    fn replaced(&self, name: &str) -> Vec<u64> {
        if self.records_files { self.files.users.digests(name) } else { Vec::new() }
    }

    fn set_local(&mut self, name: &str, user: Option<Arc<User>>) {
        match user {
            Some(user) => self.local.insert(name.to_owned(), user),
            None => self.local.remove(name),
        };
        self.revision = self.revision.wrapping_add(1);
        self.install_local(name);
    }

    fn install_local(&mut self, name: &str) {
        if !self.agreed.contains_key(name) {
            let of_members = self.of_members.as_ref().and_then(|users| users.get(name));
            self.install(name, members::prevailing(self.local.get(name), of_members).cloned());
        }
    }

    fn adopt(&mut self, records: &Arc<UserRecords>) {
        let before = mem::replace(&mut self.agreed, Arc::clone(records));
        // A record disappears only when its tombstone expires.
        for name in before.keys().filter(|name| !records.contains_key(*name)) {
            self.set_local(name, None);
        }
        for (name, record) in records.iter().filter(|(name, record)| before.get(*name) != Some(record)) {
            let user = record.rules.as_ref().map(|rules| Arc::new(self.parse(name, rules)));
            match before.get(name) {
                Some(old) if old.deleted != record.deleted => self.install(name, None),
                None if self.in_files.contains(name) && self.local.get(name) != user.as_ref() => {
                    tracing::warn!(user = %name, "The cluster's definition of a user overrides this node's configuration");
                }
                Some(_) | None => {}
            }
            self.install(name, user);
        }
    }

    fn parse(&self, name: &str, rules: &str) -> User {
        User::parse(rules.as_bytes(), self.options).unwrap_or_else(|error| {
            tracing::error!(user = %name, error = %error.redacted(), "Disabled a user whose rules this release cannot read; upgrade the node");
            User::new(self.options)
        })
    }

    fn install(&mut self, name: &str, user: Option<Arc<User>>) {
        let limits = self.limits(name);
        match (self.in_force.get(name), user) {
            (Some(state), Some(user)) => state.update(user, limits),
            (None, Some(user)) => {
                _ = self.in_force.insert(name.to_owned(), UserState::new(name, user, limits))
            }
            (_, None) => self.in_force.remove(name).iter().for_each(|state| state.delete()),
        }
    }

    fn limits(&self, name: &str) -> Limits {
        let [connections, rate, weights] =
            [0, 1, 2].map(|kind| self.agreed_limits[kind].as_ref().unwrap_or(&self.local_limits[kind]));
        let weight = if *weights == PerUser::default() { 0 } else { weights.of(name).max(1) };
        Limits { connections: connections.of(name), rate: rate.of(name), weight }
    }

    fn apply_limits(&self) {
        for (name, state) in &self.in_force {
            state.update(state.user(), self.limits(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_user_is_pinned_once_it_is_saved_to_a_file() {
        let users = Users::default();
        let share = |configured| {
            let record = UserRecord { rules: Some("on".to_owned()), configured, ..UserRecord::default() };
            users.table.lock().adopt(&Arc::new([("app".to_owned(), record)].into()));
        };
        share(false);
        assert_eq!(users.unpinned(|_, _, _| None), []);
        let config = Config::check(nuthatch_config::Program::Server, &[]).0.unwrap();
        users.save(Update::AclFile, &config, Ok::<_, ()>).unwrap();
        assert!(
            matches!(&users.unpinned(|_, _, _| None)[..], [update] if update.name == "app" && update.configured)
        );
        share(true);
        assert_eq!(users.unpinned(|_, _, _| None), []);
    }
}
