//! What only Nuthatch's own crates use. It may change in any release.

use crate::Builder;

#[doc(hidden)]
impl Builder {
    /// Takes the password from an environment variable, if that is set.
    ///
    /// The value often comes from a file that the server reads without its line end and byte order mark. So the login
    /// omits them, and uses the exact value only if that is refused.
    pub fn password_from_env(mut self, variable: &str) -> Self {
        if let Ok(value) = std::env::var(variable) {
            let trimmed = value.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
            self.options.password = Some(trimmed.to_owned());
            self.options.untrimmed_password = (trimmed != value).then_some(value);
        }
        self
    }
}
