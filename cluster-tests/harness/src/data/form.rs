//! The ways to send commands: one by one, as a transaction, or through a script.

use super::Command;

/// Runs the commands in `ARGV`, each of which follows its number of words.
const SCRIPT: &str = "local i, replies = 1, {}
    while ARGV[i] do
        replies[#replies + 1] = redis.call(unpack(ARGV, i + 1, i + ARGV[i]))
        i = i + ARGV[i] + 1
    end
    return replies";

/// How commands are sent. The last reply of an atomic form is the array of the commands' replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// One by one. A key may be evicted between them.
    Plain,
    /// Between `MULTI` and `EXEC`.
    Transaction,
    /// As arguments of `EVAL`.
    Script,
}

impl Form {
    /// The requests for commands whose keys are in the slot of `key`.
    pub fn requests(self, key: &str, mut commands: Vec<Command>) -> Vec<Command> {
        match self {
            Self::Plain => commands,
            Self::Transaction => {
                commands.insert(0, vec!["MULTI".into()]);
                commands.push(vec!["EXEC".into()]);
                commands
            }
            Self::Script => {
                let mut request = vec!["EVAL".into(), SCRIPT.into(), "1".into(), key.to_owned().into()];
                for mut command in commands {
                    request.push(command.len().to_string().into());
                    request.append(&mut command);
                }
                vec![request]
            }
        }
    }
}
