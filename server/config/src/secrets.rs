//! Secrets that come from a file (`requirepass-file`) or the environment (`NUTHATCH_REQUIREPASS`).
//!
//! The command line overrides the environment, which overrides the configuration file. Between an option and its
//! `-file` form, the later line wins. An empty secret is an error, because it would turn authentication off.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::error::{ConfigError, Place};
use crate::options::{FromValue, OptionSpec};
use crate::source::Line;
use crate::values::Values;

/// Each option, its file option and its variable.
const SECRETS: [(&OptionSpec, &OptionSpec, &str); 4] = [
    (option!("requirepass"), option!("requirepass-file"), "NUTHATCH_REQUIREPASS"),
    (option!("masterauth"), option!("masterauth-file"), "NUTHATCH_MASTERAUTH"),
    (option!("cluster-secret"), option!("cluster-secret-file"), "NUTHATCH_CLUSTER_SECRET"),
    (
        option!("cluster-secret-alternate"),
        option!("cluster-secret-alternate-file"),
        "NUTHATCH_CLUSTER_SECRET_ALTERNATE",
    ),
];

const FILE_BYTES_MAX: usize = 16 << 10;

/// Sets the secrets that come from outside the configuration, and returns their options.
pub(crate) fn resolve(
    values: &mut Values,
    lines: &[Line],
    environment: impl Fn(&str) -> Option<OsString>,
    errors: &mut Vec<ConfigError>,
) -> Vec<&'static OptionSpec> {
    let mut external = Vec::new();
    for (option, file, variable) in SECRETS {
        let is_inline = |line: &Line| OptionSpec::find(&line.name) == Some(option);
        let names_file = |line: &Line| line.name.eq_ignore_ascii_case(file.name) && line.words != [""];
        let last = lines.iter().rfind(|line| is_inline(line) || names_file(line));
        let from_environment =
            environment(variable).filter(|_| last.is_none_or(|line| line.place != Place::Arguments));
        let (blamed, secret) = if let Some(value) = from_environment {
            (option, parse(value.as_encoded_bytes()).map_err(|problem| format!("{variable} {problem}")))
        } else if last.is_some_and(names_file) && !values.get(file).is_empty() {
            (file, read(&values.parse(file, PathBuf::from_value)))
        } else {
            // CONFIG REWRITE may reorder lines, which must not bring an overridden file back.
            values.reset(file);
            continue;
        };
        external.push(option);
        if let Err(reason) = secret.and_then(|secret| values.set(option, &secret)) {
            errors.push(ConfigError::Conflict { name: blamed.name, reason });
        }
    }
    external
}

fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(format!("{} is larger than {FILE_BYTES_MAX} bytes", path.display()));
    }
    parse(&crate::text::normalize(&bytes)).map_err(|problem| format!("{} {problem}", path.display()))
}

/// One line of text, without its line end.
fn parse(bytes: &[u8]) -> Result<String, &'static str> {
    match str::from_utf8(bytes).map_err(|_| "is not valid UTF-8")?.trim_end_matches(['\r', '\n']) {
        "" => Err("is empty"),
        secret if secret.contains(['\r', '\n']) => Err("has several lines; it must hold only the secret"),
        secret => Ok(secret.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::{Config, Request};

    /// The password with that configuration file, flags and variable, and the file after a rewrite.
    fn password(text: &str, flags: &str, variable: Option<&str>) -> Result<(String, String), String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.conf");
        for (name, text) in
            [("node.conf", text), ("secret", "\u{feff}from file\r\n"), ("empty", "\n"), ("two", "a\nb")]
        {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let arguments = format!("{} --dir {} {flags}", path.display(), dir.path().display());
        let arguments: Vec<_> = arguments.split_whitespace().map(str::to_owned).collect();
        let environment = |name: &str| variable.filter(|_| name == "NUTHATCH_REQUIREPASS").map(Into::into);
        let mut errors = Vec::new();
        let (Some(Request::Run(config)), []) =
            (Config::load(crate::Program::Server, &arguments, environment, &mut errors), &errors[..])
        else {
            return Err(errors[0].to_string());
        };
        config.rewrite(Default::default(), &[]).unwrap();
        // The directory does not outlive this call.
        let rewritten = fs::read_to_string(path).unwrap().replace("\ndir ", "\n# dir ");
        Ok((config.settings().requirepass.clone().unwrap_or_default(), rewritten))
    }

    #[test]
    fn flags_override_the_environment_which_overrides_the_file() {
        for (text, flags, variable, expected) in [
            ("requirepass inline\nrequirepass-file secret", "", None, "from file"),
            ("requirepass-file secret\nrequirepass inline", "", None, "inline"),
            ("requirepass inline\nrequirepass-file \"\"", "", None, "inline"),
            ("requirepass-file secret", "", Some("from env"), "from env"),
            ("requirepass inline", "", Some("from env"), "from env"),
            ("", "--requirepass flag", Some("from env"), "flag"),
            ("", "--requirepass-file secret", Some("from env"), "from file"),
        ] {
            let (found, rewritten) = password(text, flags, variable).unwrap();
            assert_eq!(found, expected, "{text} {flags}");
            assert!(!rewritten.contains("from "), "{rewritten}");
            assert_eq!(password(&rewritten, flags, variable).unwrap().0, expected, "{rewritten}");
        }
    }

    #[test]
    fn a_missing_secret_never_means_no_password() {
        for (text, variable, expected) in [
            ("requirepass-file empty", None, "empty is empty"),
            ("requirepass-file two", None, "several lines"),
            ("requirepass-file gone", None, "option 'requirepass-file': cannot read"),
            ("requirepass-file /dev/zero", None, "is larger than"),
            ("", Some(""), "NUTHATCH_REQUIREPASS is empty"),
        ] {
            assert!(password(text, "", variable).unwrap_err().contains(expected), "{expected}");
        }
    }
}
