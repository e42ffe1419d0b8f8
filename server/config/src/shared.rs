//! The options that CONFIG SET on a proxy port stores for all members.

use std::collections::BTreeMap;

use crate::Config;
use crate::kind::{Kind, named_output_limits};
use crate::options::{self, Change, OptionSpec};

impl OptionSpec {
    /// Free text is never shared: it is a path, an address, a name or a secret.
    pub(crate) fn is_shared(&self) -> bool {
        use Kind::{Addresses, Directory, FileName, Label, Text, Title, Words};
        self.change == Change::Anytime
            && !matches!(self.kind, Addresses | Directory | FileName | Label | Text | Title | Words)
            && !self.name.split('-').any(|word| word == "tls" || word == "port")
            && !self.is_of_one_member
    }
}

impl Config {
    /// The main name of an option that can be shared.
    pub fn shared_name(name: &str) -> Option<&'static str> {
        OptionSpec::find(name).filter(|spec| spec.is_shared()).map(|spec| spec.name)
    }

    /// Whether an option gives one member its address, place or role. Secrets and TLS options do not.
    pub fn describes_member(name: &str) -> bool {
        OptionSpec::find(name).is_some_and(|option| {
            option.name.contains("-announce-")
                || option == option!("availability-zone")
                || (option.is_of_one_member && option != option!("cluster-max-version"))
        })
    }

    /// The value in effect, as CONFIG REWRITE would write it.
    pub(crate) fn own_value(&self, name: &str) -> Option<String> {
        Some(self.values.lock().get(OptionSpec::find(name)?).to_owned())
    }

    /// The value that the file or a flag gives an option.
    pub fn configured_value(&self, option: &OptionSpec) -> Option<String> {
        let values = self.configured.lock();
        values.is_given(option).then(|| values.get(option).to_owned())
    }

    /// The options that can be shared and that the file or a flag sets, with their values.
    pub fn configured_shared_options(&self) -> BTreeMap<String, String> {
        let shared = options::all().filter(|option| option.is_shared());
        shared.filter_map(|option| Some((option.name.to_owned(), self.configured_value(option)?))).collect()
    }

    /// What CONFIG SET makes of an option that has the value `current`. It may change only a part.
    pub fn value_after(name: &str, current: &str, value: &str) -> Option<String> {
        OptionSpec::find(name)?.kind.normalize(value, current).ok()
    }

    /// Whether setting the option to `value` would change nothing.
    pub fn is_in_effect(&self, name: &str, value: &str) -> bool {
        self.own_value(name)
            .is_some_and(|own| own == value || Self::value_after(name, &own, value) == Some(own))
    }

    /// Whether CONFIG SET keeps the parts of the option that its value does not name.
    pub fn has_parts(name: &str) -> bool {
        OptionSpec::find(name).is_some_and(|option| matches!(option.kind, Kind::OutputLimits))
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
