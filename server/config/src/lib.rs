//! The node's configuration: redis.conf syntax and redis-server's flags, one table of options, one live value.
//!
//! Three forms, each made from the one before: lines of words (`source`, from files and flags), a value for every
//! option (`values`, checked by the option's `kind`), and [`Settings`], typed, which is all that the rest of the node
//! reads. [`Config`] holds the last two and publishes new settings when CONFIG SET changes something.

// First, because the others use its macros.
#[macro_use]
mod options;

mod acl;
mod classes;
mod error;
mod foreign;
mod kind;
mod memory;
mod preset;
pub mod reference;
mod rewrite;
mod secrets;
mod settings;
mod shared;
mod source;
mod text;
mod tuning;
mod values;
mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use nuthatch_acl::{DEFAULT_USER, User, Users};
use nuthatch_proto::glob::{Case, matches};
use parking_lot::Mutex;

pub use self::acl::{Declared, PerUser, read_acl_file};
pub use self::error::{ConfigError, SetError};
pub use self::kind::{OutputLimit, parse_memory};
pub use self::memory::{CgroupUsage, MemoryLimit, Reading, SystemMemory};
pub use self::options::OptionSpec;
pub use self::options::acl::AclSettings;
pub use self::options::cluster::ClusterSettings;
pub use self::options::databases::{DatabaseRules, MemoryRules};
pub use self::options::defrag::DefragSettings;
pub use self::options::listeners::{MemcachedSettings, ProxySettings, SentinelSettings};
pub use self::options::observation::{LatencySettings, SlowlogSettings};
pub use self::options::own::{Compatibility, LogFormat, LogLevel, Permission, Settings, Supervised};
pub use self::options::persistence::{
    AppendFsync, DEFAULT_SAVE_POINTS, PersistenceSettings, ShutdownOptions,
};
pub use self::options::replication::{DisklessLoad, ReplicationSettings};
pub use self::options::tls::{AuthClients, TlsSettings, UserField};
pub use self::options::values::ValueSettings;
use self::options::{Change, Effect, Shown};
pub use self::rewrite::replace_private_file;
use self::values::Values;

/// What a node was started as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// `nuthatch server`.
    Server,
    /// `redis-server` or `valkey-server`.
    RedisServer,
    /// A child process of `nuthatch dev`.
    DevNode,
}

/// What the arguments of `nuthatch server` ask for.
#[derive(Debug)]
pub enum Request {
    /// Run with this configuration.
    Run(Box<Config>),
    /// Print the version.
    Version,
    /// Print the help.
    Help,
}

/// The live configuration.
#[derive(Debug)]
pub struct Config {
    /// The file it was read from.
    file: Option<PathBuf>,
    values: Mutex<Values>,
    /// The values at startup or at the last CONFIG REWRITE.
    configured: Mutex<Values>,
    /// What CONFIG REWRITE last wrote in place of the node's own values.
    rewritten: Mutex<Vec<(&'static OptionSpec, String)>>,
    declared: Declared,
    program: Program,
    /// About the lines that were adapted or skipped.
    adaptations: Vec<String>,
    /// The secrets that came from their own files or the environment.
    external: Vec<&'static OptionSpec>,
    settings: ArcSwap<Settings>,
}

impl Config {
    /// Reads the program's arguments, the files they name, and secrets from the environment.
    pub fn from_arguments(program: Program, arguments: &[String]) -> Result<Request, ConfigError> {
        let mut errors = Vec::new();
        match Self::load(program, arguments, |name| std::env::var_os(name), &mut errors) {
            Some(request) if errors.is_empty() => Ok(request),
            Some(_) | None => Err(errors.swap_remove(0)),
        }
    }

    /// Like [`Self::from_arguments`], but goes on after an error. The configuration has the lines that are valid.
    pub fn check(program: Program, arguments: &[String]) -> (Option<Self>, Vec<ConfigError>) {
        let mut errors = Vec::new();
        match Self::load(program, arguments, |name| std::env::var_os(name), &mut errors) {
            Some(Request::Run(config)) => (Some(*config), errors),
            Some(Request::Version | Request::Help) | None => (None, errors),
        }
    }

    /// Returns `None` only after adding an error.
    fn load(
        program: Program,
        arguments: &[String],
        environment: impl Fn(&str) -> Option<OsString>,
        errors: &mut Vec<ConfigError>,
    ) -> Option<Request> {
        let asked = source::from_arguments(program, arguments, errors);
        let (file, mut lines) = match asked.map_err(|error| errors.push(error)).ok()? {
            source::Asked::Version => return Some(Request::Version),
            source::Asked::Help => return Some(Request::Help),
            source::Asked::Run { file, lines } => (file, lines),
        };
        let adaptations = foreign::adapt(&mut lines, errors);
        let mut values = Values::default();
        errors.extend(lines.iter().filter_map(|line| values.apply(line).err()));
        values.apply_proxy_only_defaults();
        values.make_paths_absolute();
        let external = secrets::resolve(&mut values, &lines, environment, errors);
        let settings = Settings::new(&values).map_err(|first| {
            let mut seen = BTreeSet::new();
            errors.extend(
                [first]
                    .into_iter()
                    .chain(Settings::conflicts(&values))
                    .filter(|error| seen.insert(error.to_string())),
            );
        });
        let declared = Declared::read(&lines, &Settings::unchecked(&values).acl, errors);
        let settings = ArcSwap::from_pointee(settings.ok()?);
        Some(Request::Run(Box::new(Self {
            file,
            configured: Mutex::new(values.clone()),
            values: Mutex::new(values),
            rewritten: Mutex::default(),
            declared,
            program,
            adaptations,
            external,
            settings,
        })))
    }

    /// The settings as they are now.
    #[inline]
    pub fn settings(&self) -> Guard<Arc<Settings>> {
        self.settings.load()
    }

    /// The value of one option as CONFIG GET shows it; empty if there is no such option. Too slow for every command.
    pub fn value(&self, name: &str) -> String {
        self.get(&[name.as_bytes()]).pop().map(|(_, value)| value).unwrap_or_default()
    }

    /// The options that are named or match a pattern, with their values, in the order of their names. A name is repeated as
    /// it was written first.
    pub fn get(&self, patterns: &[&[u8]]) -> Vec<(String, String)> {
        let values = self.values.lock();
        let mut found = BTreeMap::new();
        for (&pattern, (option, name)) in patterns.iter().flat_map(|p| options::names().map(move |n| (p, n)))
        {
            let is_glob = pattern.iter().any(|byte| b"[*?".contains(byte));
            let shown = match option.shown {
                Shown::ByPattern if is_glob && matches(pattern, name.as_bytes(), Case::Insensitive) => {
                    name.to_owned()
                }
                Shown::ByPattern | Shown::ByName if pattern.eq_ignore_ascii_case(name.as_bytes()) => {
                    String::from_utf8_lossy(pattern).into_owned()
                }
                Shown::ByPattern | Shown::ByName | Shown::Never => continue,
            };
            // Clients and exporters parse `maxmemory` as a number.
            let is_maxmemory = option == option!("maxmemory");
            let value = || {
                if is_maxmemory {
                    self.settings().maxmemory.to_string()
                } else {
                    values.get(option).to_owned()
                }
            };
            found.entry(name).or_insert_with(|| (shown, value()));
        }
        found.into_values().collect()
    }

    /// Changes all these options, or none. `protected`: even those that not everybody may change. `prepare` is given the old
    /// settings and the new ones, and does what may fail.
    pub fn set(
        &self,
        pairs: &[(String, String)],
        protected: bool,
        prepare: impl FnOnce(&Settings, &Settings) -> Result<(), SetError>,
    ) -> Result<(), SetError> {
        let mut values = self.values.lock();
        let mut seen = Vec::new();
        for (name, _) in pairs {
            let known = OptionSpec::find(name).filter(|option| option.shown != Shown::Never);
            let option = known.ok_or_else(|| SetError::Unknown { name: name.clone() })?;
            let refuse = |reason: String| SetError::Refused { name: name.clone(), reason };
            match option.change {
                Change::AtStart => return Err(refuse("can't set immutable config".to_owned())),
                Change::Protected if !protected => {
                    return Err(refuse("can't set protected config".to_owned()));
                }
                Change::Protected | Change::Alone | Change::Restart | Change::Together | Change::Anytime => {}
            }
            if seen.contains(&option) {
                return Err(refuse("duplicate parameter".to_owned()));
            }
            seen.push(option);
        }
        let mut changed = values.clone();
        for (&option, (name, value)) in seen.iter().zip(pairs) {
            let refused = |reason| SetError::Refused { name: name.clone(), reason };
            changed.set(option, value).map_err(refused)?;
        }
        let old = self.settings();
        let stays = |option: &&OptionSpec| match option.change {
            Change::Alone => old.cluster.enabled,
            Change::Restart => true,
            Change::AtStart | Change::Protected | Change::Together | Change::Anytime => false,
        };
        for option in seen.into_iter().filter(stays) {
            if changed.get(option) != values.get(option) {
                let reason = UNCHANGEABLE.to_owned();
                return Err(SetError::Refused { name: option.name.to_owned(), reason });
            }
        }
        changed.make_paths_absolute();
        let mut settings = Settings::new(&changed)
            .map_err(|error| SetError::Refused { name: pairs[0].0.clone(), reason: error.to_string() })?;
        // The threads are running, whatever number would fit a new limit.
        settings.io_threads = old.io_threads;
        prepare(&old, &settings)?;
        *values = changed;
        self.settings.store(Arc::new(settings));
        Ok(())
    }

    /// Refuses a client's change that takes the options further beyond `memory-limit`.
    ///
    /// [`Self::set`] reports all other errors. It omits this check, because it also applies what a cluster has stored.
    pub fn check_memory_fit(&self, pairs: &[(String, String)]) -> Result<(), SetError> {
        let mut changed = self.values.lock().clone();
        for (name, value) in pairs {
            if OptionSpec::find(name).is_none_or(|option| changed.set(option, value).is_err()) {
                return Ok(());
            }
        }
        let mut settings = Settings::unchecked(&changed);
        if settings.resolve_memory().is_ok()
            && let Some((excess, reason)) = settings.memory_shortfall()
            && self.settings().memory_shortfall().is_none_or(|(before, _)| excess > before)
            && let Some((name, _)) = pairs.iter().find(|(name, _)| reason.contains(name)).or(pairs.first())
        {
            return Err(SetError::Refused { name: name.clone(), reason });
        }
        Ok(())
    }

    /// The name of an option that the nodes of a cluster have in common; nothing of any other.
    pub fn common_name(name: &str) -> Option<&'static str> {
        OptionSpec::find(name).filter(|spec| spec.change == Change::Together).map(|s| s.name)
    }

    /// Every such option, with the value that the file or a flag gives it.
    pub fn common_options(&self) -> Vec<(&'static str, Option<String>)> {
        let (values, rewritten) = (self.values.lock(), self.rewritten.lock());
        let is_given = |option| values.is_given(option) || values.preset_value(option).is_some();
        let given = |option: &'static OptionSpec| match rewritten.iter().find(|(other, _)| *other == option) {
            // A rewrite adds no line for a default.
            Some((_, value)) => (is_given(option) || value != option.default).then(|| value.clone()),
            None => is_given(option).then(|| values.get(option).to_owned()),
        };
        options::all()
            .filter(|option| option.change == Change::Together)
            .map(|option| (option.name, given(option)))
            .collect()
    }

    /// The form in which a value of such an option is kept.
    pub fn common_value(name: &str, value: &str) -> Result<String, SetError> {
        let option = OptionSpec::find(name).ok_or_else(|| SetError::Unknown { name: name.to_owned() })?;
        let refused = |reason| SetError::Refused { name: name.to_owned(), reason };
        option.kind.normalize(value, option.default).map_err(refused)
    }

    /// Notes what a command has made of an option that CONFIG SET may not change, for CONFIG GET and REWRITE.
    pub fn note(&self, option: &OptionSpec, value: &str) {
        let mut values = self.values.lock();
        let mut changed = values.clone();
        if changed.set(option, value).is_ok()
            && let Ok(mut settings) = Settings::new(&changed)
        {
            settings.io_threads = self.settings().io_threads;
            *values = changed;
            self.settings.store(Arc::new(settings));
        }
    }

    /// Writes the values into the file they came from (`CONFIG REWRITE`), with those that the cluster has `agreed` in place of the
    /// node's own. Replaces the `user` lines unless there is an ACL file.
    pub fn rewrite(&self, mut users: Users, agreed: &[(&str, String)]) -> Result<(), SetError> {
        let settings = self.settings();
        // A line that only repeats `requirepass` would override a later edit of that option.
        let implied = User::unrestricted(settings.requirepass.as_deref(), settings.acl.options);
        users.retain(|name, user| {
            name != DEFAULT_USER || **user != implied || self.declared.users.contains_key(name)
        });
        self.write(settings.acl.file.is_none().then_some(&users), agreed)
    }

    fn write(&self, users: Option<&Users>, agreed: &[(&str, String)]) -> Result<(), SetError> {
        let Some(file) = &self.file else { return Err(SetError::NoFile) };
        let agreed: Vec<_> = agreed
            .iter()
            .filter_map(|(name, value)| Some((OptionSpec::find(name)?, value.clone())))
            .collect();
        let own = self.values.lock();
        let mut values = own.clone();
        for (option, value) in &agreed {
            values
                .set(option, value)
                .map_err(|reason| SetError::Refused { name: option.name.to_owned(), reason })?;
        }
        rewrite::rewrite(file, &values, &self.external, users)
            .map_err(|source| SetError::Rewrite { source })?;
        *self.rewritten.lock() = agreed;
        let mut configured = self.configured.lock();
        // A rewrite adds no line for a default.
        for option in options::all()
            .filter(|&option| !configured.is_given(option) && own.get(option) == own.default_value(option))
        {
            values.reset(option);
        }
        *configured = values;
        Ok(())
    }

    /// The users and renamed commands as they were at startup.
    #[inline]
    pub fn declared(&self) -> &Declared {
        &self.declared
    }

    /// Whether the node starts in cluster mode with the sharded layout. Its cluster may have agreed on another.
    pub fn is_sharded(&self) -> bool {
        self.settings().cluster.is_sharded()
    }

    /// The file it was read from.
    pub fn file(&self) -> Option<&PathBuf> {
        self.file.as_ref()
    }

    /// The options that were given, differ from their default, and do nothing here.
    pub fn without_effect(&self) -> Vec<&'static str> {
        let values = self.values.lock();
        let is_ignored =
            |option: &&OptionSpec| option.effect == Effect::Kept && values.get(option) != option.default;
        options::all().filter(is_ignored).map(|option| option.name).collect()
    }

    /// The main name of the option with that name or alias.
    pub fn canonical_name(name: &str) -> Option<&'static str> {
        OptionSpec::find(name).map(|option| option.name)
    }

    /// What happens instead, for an option without effect that does more than tune Redis.
    pub fn consequence(name: &str) -> Option<&'static str> {
        options::consequences::of(name)
    }

    /// What the node was started as.
    pub fn program(&self) -> Program {
        self.program
    }

    /// What of a configuration for Redis or Valkey does not apply, apart from [`Self::without_effect`].
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.adaptations.clone();
        for (name, user) in &self.declared.users {
            let ignored = Vec::from_iter(user.ignored_rules()).join(", ");
            if !ignored.is_empty() {
                warnings.push(format!("user '{name}' has rules for what this server lacks: {ignored}"));
            }
        }
        warnings
    }
}

/// Why an option that Redis changes while it runs stays as it is.
const UNCHANGEABLE: &str = "changing it requires a restart";

#[cfg(test)]
mod tests {
    use super::*;

    fn config(arguments: &str) -> Config {
        let arguments: Vec<_> = arguments.split_whitespace().map(str::to_owned).collect();
        match Config::from_arguments(Program::Server, &arguments) {
            Ok(Request::Run(config)) => *config,
            other => panic!("{other:?}"),
        }
    }

    fn set(config: &Config, pairs: &[(&str, &str)]) -> Result<(), String> {
        let pairs: Vec<_> = pairs.iter().map(|&(n, v)| (n.to_owned(), v.to_owned())).collect();
        let prepare = |old: &Settings, new: &Settings| match new.maxclients {
            1000.. if new.maxclients != old.maxclients => {
                Err(SetError::Refused { name: "maxclients".to_owned(), reason: "too many".to_owned() })
            }
            _ => Ok(()),
        };
        config.set(&pairs, false, prepare).map_err(|error| error.to_string())
    }

    #[test]
    fn a_given_number_of_threads_wins_over_the_memory_limit() {
        assert_eq!(config("--memory-limit 32mb --io-threads 8").settings().io_threads, 8);
    }

    #[test]
    fn a_rewrite_stores_users_and_keeps_the_mode() {
        use std::fs;
        use std::os::unix::fs::PermissionsExt;

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.conf");
        fs::write(&path, "requirepass a\nuser gone on\n").unwrap();
        fs::set_permissions(&path, PermissionsExt::from_mode(0o640)).unwrap();
        let start = || config(&format!("{} --user app on >secret ~it's (+get ~\"a\")", path.display()));
        let mut users = start().declared().users.clone();
        users.remove("gone");
        let default = (DEFAULT_USER.to_owned(), Arc::new(User::unrestricted(Some("a"), Default::default())));
        start().rewrite(users.clone().into_iter().chain([default]).collect(), &[]).unwrap();
        assert_eq!(start().declared().users, users);
        assert_eq!(config(&path.display().to_string()).declared().users, users);
        assert!(!fs::read_to_string(&path).unwrap().contains("secret"));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
    }

    #[test]
    fn flags_become_settings() {
        let config = config("--port 7001 --bind 127.0.0.1 ::1 --maxclients 5 --cluster-enabled yes");
        let settings = config.settings();
        assert_eq!((settings.port, settings.maxclients, settings.databases), (7001, 5, 1));
        assert_eq!(settings.bind, ["127.0.0.1", "::1"]);
        assert_eq!((settings.cluster.enabled, settings.cluster.port), (true, 17001));
    }

    #[test]
    fn options_are_shown_by_pattern_and_under_their_old_names() {
        let config = config("");
        let names =
            |patterns: &[&[u8]]| config.get(patterns).into_iter().map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(config.get(&[b"maxclients"]), [("maxclients".to_owned(), "10000".to_owned())]);
        assert_eq!(names(&[b"slave-prio*", b"save"]), ["save", "slave-priority"]);
        assert_eq!(names(&[b"MaxClients", b"MAXCLIENTS", b"maxclient*"]), ["MaxClients"]);
        assert_eq!(names(&[b"MAX?LIENTS", b"MAXCLIENTS"]), ["maxclients"]);
        assert_eq!(names(&[b"key-load-dela?", b"Key-Load-Delay", b"user"]), ["Key-Load-Delay"]);
        assert_eq!(config.get(&[b"nothing"]), []);
        let all = config.get(&[b"*"]);
        assert!(all.len() > 150 && all.iter().all(|(name, _)| name != "key-load-delay" && name != "user"));
        assert_eq!(config.get(&[b"key-load-delay"]).len(), 1);
    }

    #[test]
    fn a_directory_is_shown_from_the_root_on() {
        let here = std::env::current_dir().expect("a directory").display().to_string();
        for given in ["", "--dir .", "--dir src/..", "--dir ./"] {
            assert_eq!(config(given).get(&[b"dir"]), [("dir".to_owned(), here.clone())], "{given}");
        }
        let config = config("--dir / --enable-protected-configs yes");
        config.set(&[("dir".to_owned(), ".".to_owned())], true, |_, _| Ok(())).expect("a directory");
        assert_eq!(config.get(&[b"dir"])[0].1, here);
        assert_eq!(config.settings().dir.display().to_string(), here);
    }

    #[test]
    fn a_change_of_several_options_is_all_or_nothing() {
        let config = config("");
        assert_eq!(set(&config, &[("timeout", "5"), ("maxclients", "7")]), Ok(()));
        assert_eq!((config.settings().timeout, config.settings().maxclients), (5, 7));
        assert_eq!(
            set(&config, &[("timeout", "6"), ("maxclients", "x")]),
            Err("ERR CONFIG SET failed (possibly related to argument 'maxclients') - argument couldn't be parsed into an integer".to_owned())
        );
        assert_eq!(config.settings().timeout, 5);
        assert_eq!(
            set(&config, &[("databases", "6")]),
            Err("ERR CONFIG SET failed (possibly related to argument 'databases') - can't set immutable config".to_owned())
        );
        assert_eq!(
            set(&config, &[("timeout", "6"), ("timeout", "7")]),
            Err("ERR CONFIG SET failed (possibly related to argument 'timeout') - duplicate parameter"
                .to_owned())
        );
        assert_eq!(
            set(&config, &[("timeout", "x"), ("foo", "6")]),
            Err("ERR Unknown option or number of arguments for CONFIG SET - 'foo'".to_owned())
        );
        let refused = |name: &str, reason: &str| {
            Err(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"))
        };
        assert_eq!(
            set(&config, &[("timeout", "6"), ("maxclients", "1000")]),
            refused("maxclients", "too many")
        );
        assert_eq!((config.settings().timeout, config.settings().maxclients), (5, 7));
        assert_eq!(set(&config, &[("dir", "/tmp")]), refused("dir", "can't set protected config"));
        assert_eq!(set(&config, &[("port", "6379")]), Ok(()));
        assert_eq!(
            set(&config, &[("timeout", "6"), ("bind-source-addr", "::1")]),
            refused("bind-source-addr", UNCHANGEABLE)
        );
        assert_eq!(config.settings().timeout, 5);
        assert_eq!(
            config.rewrite(Default::default(), &[]).map_err(|e| e.to_string()),
            Err("ERR The server is running without a config file".to_owned())
        );
    }

    #[test]
    fn only_a_node_of_a_cluster_stays_where_it_is() {
        assert_eq!(set(&config(""), &[("port", "6380"), ("bind", "::1")]), Ok(()));
        let config = config("--cluster-enabled yes");
        assert_eq!(set(&config, &[("port", "6379")]), Ok(()));
        for (name, value) in [("port", "6380"), ("bind", "::1")] {
            let refused = set(&config, &[(name, value)]).expect_err("an address that others know");
            assert!(refused.ends_with(UNCHANGEABLE), "{refused}");
        }
    }

    #[test]
    fn options_without_an_effect_are_named_when_they_are_set() {
        assert_eq!(config("--hz 50 --save 1 2").without_effect(), ["hz"]);
    }
}
