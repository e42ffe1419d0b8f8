//! The options that CONFIG SET on a proxy port stores for all members.

use crate::Config;
use crate::kind::{Kind, named_output_limits};
use crate::options::{self, Change, OptionSpec};

/// Options that describe one member, although neither their kind nor their name shows it.
const OF_ONE_MEMBER: [&str; 5] = [
    "cluster-allow-replica-migration",
    "cluster-max-version",
    "cluster-replica-no-failover",
    "replica-priority",
    "witness",
];

impl OptionSpec {
    /// Free text is never shared: it is a path, an address, a name or a secret.
    pub(crate) fn is_shared(&self) -> bool {
        use Kind::{Addresses, Directory, FileName, Label, Text, Title, Words};
        self.change == Change::Anytime
            && !matches!(self.kind, Addresses | Directory | FileName | Label | Text | Title | Words)
            && !self.name.split('-').any(|word| word == "tls" || word == "port")
            && !OF_ONE_MEMBER.contains(&self.name)
    }
}

impl Config {
    /// The main name of an option that can be shared.
    pub fn shared_name(name: &str) -> Option<&'static str> {
        Some(options::find(name)?.spec()).filter(|spec| spec.is_shared()).map(|spec| spec.name)
    }

    /// Whether an option gives one member its address, place or role. Secrets and TLS options do not.
    pub fn describes_member(name: &str) -> bool {
        options::find(name).map(|id| id.spec().name).is_some_and(|name| {
            name.contains("-announce-")
                || name == "availability-zone"
                || (OF_ONE_MEMBER.contains(&name) && name != "cluster-max-version")
        })
    }

    /// The value in effect, as CONFIG REWRITE would write it.
    pub(crate) fn own_value(&self, name: &str) -> Option<String> {
        Some(self.values.lock().get(options::find(name)?).to_owned())
    }

    /// The value that the file or a flag gives an option.
    pub fn configured_value(&self, name: &str) -> Option<String> {
        let values = self.configured.lock();
        options::find(name).filter(|&id| values.is_given(id)).map(|id| values.get(id).to_owned())
    }

    /// What CONFIG SET makes of an option that has the value `current`. It may change only a part.
    pub fn value_after(name: &str, current: &str, value: &str) -> Option<String> {
        options::find(name)?.spec().kind.normalize(value, current).ok()
    }

    /// Whether setting the option to `value` would change nothing.
    pub fn is_in_effect(&self, name: &str, value: &str) -> bool {
        self.own_value(name)
            .is_some_and(|own| own == value || Self::value_after(name, &own, value) == Some(own))
    }

    /// Whether CONFIG SET keeps the parts of the option that its value does not name.
    pub fn has_parts(name: &str) -> bool {
        options::find(name).is_some_and(|id| matches!(id.spec().kind, Kind::OutputLimits))
    }

    /// The value that has the effect of setting `earlier`, which may be empty, and then `later`. It names no further parts.
    pub fn combined_change(name: &str, earlier: &str, later: &str) -> Option<String> {
        if Self::has_parts(name) {
            named_output_limits(&format!("{earlier} {later}")).ok()
        } else {
            Self::value_after(name, "", later)
        }
    }
}
