//! Finds out from a script's text whether it uses only the keys that it declares.
//!
//! Such a script reserves its slots before it starts, and needs no script lock. The check reads tokens and knows no scopes, so it
//! says no whenever it is in doubt. It says yes if every `redis.call` names its command in a literal, and has `KEYS[...]`,
//! `unpack(KEYS)` or a local that is only ever bound to `KEYS[...]` wherever the command takes a key.
//!
//! Atomicity does not rest on it: a script that reaches another slot after all still reserves that slot first.

use std::collections::HashSet;

use nuthatch_proto::command_table::{CommandSpec, DataCommand, Flags, Handler, NodeCommand, keys, lookup};
use nuthatch_proto::resp::args::OwnedArgs;

use self::lexer::{Kind, Token};

mod lexer;

/// Longer texts are not examined.
const TEXT_MAX: usize = 64 * 1024;

/// Through these a script can reach `redis` or `KEYS` without naming them.
const INDIRECT: [&str; 3] = ["_G", "load", "loadstring"];

/// Whether every key that the script's commands name is one of `KEYS`.
pub(crate) fn uses_only_declared_keys(text: &[u8]) -> bool {
    let Some(tokens) = Some(text).filter(|text| text.len() <= TEXT_MAX).and_then(lexer::tokens) else {
        return false;
    };
    let script = Script { tokens: &tokens };
    let aliases = script.aliases();
    script.variables().all(|(at, name)| match name {
        b"KEYS" => script.only_reads_keys(at),
        b"redis" | b"server" => script.calls_with_declared_keys(at, &aliases),
        _ => !INDIRECT.iter().any(|indirect| indirect.as_bytes() == name),
    })
}

#[derive(Clone, Copy)]
struct Script<'t, 'a> {
    tokens: &'t [Token<'a>],
}

impl<'a> Script<'_, 'a> {
    /// Whether the token there is that keyword, name or symbol.
    fn is(self, at: usize, text: &str) -> bool {
        self.tokens.get(at).is_some_and(|token| token.kind != Kind::String && token.text == text.as_bytes())
    }

    fn is_any(self, at: usize, texts: &[&str]) -> bool {
        texts.iter().any(|text| self.is(at, text))
    }

    fn name(self, at: usize) -> Option<&'a [u8]> {
        self.tokens.get(at).filter(|token| token.kind == Kind::Name).map(|token| token.text)
    }

    /// The names that are not fields.
    fn variables(self) -> impl Iterator<Item = (usize, &'a [u8])> {
        let all = (0..self.tokens.len()).filter_map(move |at| Some((at, self.name(at)?)));
        all.filter(move |(at, _)| !self.is_any(at.wrapping_sub(1), &[".", ":"]))
    }

    /// Behind the bracket that closes the one there.
    fn behind_group(self, open: usize) -> usize {
        self.tokens.get(open).map_or(open, |token| token.end)
    }

    /// Behind `KEYS[...]`, if that is there.
    fn behind_key(self, at: usize) -> Option<usize> {
        (self.is(at, "KEYS") && self.is(at + 1, "[")).then(|| self.behind_group(at + 1))
    }

    /// Whether the expression in `start..end` is certainly neither declared nor assigned to.
    fn is_read(self, start: usize, end: usize) -> bool {
        let before = start.wrapping_sub(1);
        let is_listed = self.is(before, ",") || self.is(end, ",");
        let token = &self.tokens[start];
        !(token.is_parameter
            || self.is_any(before, &["local", "function"])
            || self.is_any(end, &["=", "in"])
            || (is_listed && !token.is_in_brackets))
    }

    /// Whether this `KEYS` neither changes the table nor hands it to something that could.
    fn only_reads_keys(self, at: usize) -> bool {
        if let Some(end) = self.behind_key(at) {
            return self.is_read(at, end) || self.is_initialiser(at);
        }
        let is_iterated =
            self.is_any(at.wrapping_sub(2), &["ipairs", "pairs", "unpack"]) && self.is(at - 1, "(");
        self.is(at.wrapping_sub(1), "#") || is_iterated
    }

    /// Whether the token there is behind the `=` of a `local` statement, with only `KEYS[...]` in between.
    fn is_initialiser(self, at: usize) -> bool {
        self.tokens[..at].iter().rposition(|token| token.kind == Kind::Keyword).is_some_and(|local| {
            self.is(local, "local") && self.bindings(local).iter().any(|(_, value)| *value == at)
        })
    }

    /// For `local a, b = KEYS[1], KEYS[2]`: where each name is, and its value.
    fn bindings(self, local: usize) -> Vec<(usize, usize)> {
        let names = (local + 1..).step_by(2).take_while(|&at| at == local + 1 || self.is(at - 1, ","));
        let names: Vec<usize> = names.take_while(|&at| self.name(at).is_some()).collect();
        let Some(mut value) = names.last().filter(|&&last| self.is(last + 1, "=")).map(|last| last + 2)
        else {
            return Vec::new();
        };
        let mut bindings = Vec::new();
        for name in names {
            let Some(end) = self.behind_key(value).filter(|&end| self.ends_expression(end)) else { break };
            bindings.push((name, value));
            if !self.is(end, ",") {
                break;
            }
            value = end + 1;
        }
        bindings
    }

    fn ends_expression(self, at: usize) -> bool {
        self.tokens.get(at).is_none_or(|token| match token.kind {
            Kind::Name => true,
            Kind::Keyword => !self.is_any(at, &["and", "or"]),
            Kind::Symbol => self.is_any(at, &[",", ";"]),
            Kind::String | Kind::Number => false,
        })
    }

    /// The names that hold an element of `KEYS` wherever they are used.
    fn aliases(self) -> HashSet<&'a [u8]> {
        let locals = (0..self.tokens.len()).filter(|&at| self.is(at, "local"));
        let bound: HashSet<usize> =
            locals.flat_map(|local| self.bindings(local)).map(|(name, _)| name).collect();
        let mut aliases: HashSet<_> = bound.iter().filter_map(|&at| self.name(at)).collect();
        for (at, name) in self.variables() {
            if !bound.contains(&at) && !self.is_read(at, at + 1) {
                aliases.remove(name);
            }
        }
        aliases
    }

    /// Whether this use of the table `redis` runs no command, or one with declared keys.
    fn calls_with_declared_keys(self, at: usize, aliases: &HashSet<&[u8]>) -> bool {
        if !self.is(at + 1, ".") {
            return false;
        }
        if !self.is_any(at + 2, &["call", "pcall"]) {
            return true;
        }
        let arguments = self.arguments(at + 3);
        let literal = |&(start, end): &(usize, usize)| {
            Some(&self.tokens[start]).filter(|token| token.kind == Kind::String && end == start + 1)
        };
        let Some(spec) = arguments.first().and_then(literal).and_then(|name| lookup(name.text)) else {
            return false;
        };
        let is_declared = |&(start, end): &(usize, usize)| {
            self.behind_key(start) == Some(end)
                || (end == start + 1 && self.name(start).is_some_and(|name| aliases.contains(name)))
                || (end == start + 4 && self.is(start, "unpack") && self.is(start + 2, "KEYS"))
        };
        match spec.handler {
            Handler::Data(command) if has_keys_in_fixed_places(spec, command) => {
                // A call or `...` at the end may stand for any number of arguments.
                let last = arguments[arguments.len() - 1];
                let is_open = !is_declared(&last) && (self.is(last.1 - 1, "...") || self.may_be_call(last));
                let count = arguments.len() + if is_open { 2 } else { 0 };
                let words: OwnedArgs = std::iter::repeat_n("", count).collect();
                match spec.first_key().filter(|_| spec.has_one_key()) {
                    Some(only) => arguments.get(only).is_some_and(is_declared),
                    None => keys(spec, words.as_args())
                        .is_ok_and(|mut keys| keys.all(|key| arguments.get(key).is_some_and(is_declared))),
                }
            }
            Handler::Node(command) => matches!(
                command,
                NodeCommand::Time
                    | NodeCommand::Ping
                    | NodeCommand::Echo
                    | NodeCommand::Publish
                    | NodeCommand::SPublish
            ),
            Handler::Data(_)
            | Handler::Keyspace(_)
            | Handler::Transaction(_)
            | Handler::Script(_)
            | Handler::Container => false,
        }
    }

    fn may_be_call(self, (start, end): (usize, usize)) -> bool {
        end > start + 1 && (self.is_any(end - 1, &[")", "}"]) || self.tokens[end - 1].kind == Kind::String)
    }

    /// Where each argument of the call begins and ends whose parenthesis opens there.
    fn arguments(self, open: usize) -> Vec<(usize, usize)> {
        if !self.is(open, "(") {
            return Vec::new();
        }
        let (close, mut arguments) = (self.behind_group(open) - 1, Vec::new());
        let (mut start, mut at) = (open + 1, open + 1);
        while at <= close {
            if at == close || self.is(at, ",") {
                arguments.push((start, at));
                start = at + 1;
            }
            at = self.behind_group(at);
        }
        // The commas of a function's body would be taken for those of the call.
        let is_plain =
            |&(start, end): &(usize, usize)| start < end && !(start..end).any(|at| self.is(at, "function"));
        if arguments.iter().all(is_plain) { arguments } else { Vec::new() }
    }
}

/// COPY and MOVE also reach into another database, and SORT into keys that it computes.
fn has_keys_in_fixed_places(spec: &CommandSpec, command: DataCommand) -> bool {
    use DataCommand as C;
    !spec.flags.contains(Flags::MOVABLEKEYS) && !matches!(command, C::Copy | C::Move | C::Sort | C::SortRo)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn common_scripts_are_confined() {
        for text in [
            "return 1",
            "return redis.call('GET', KEYS[1])",
            "if redis.call(\"get\",KEYS[1]) == ARGV[1] then return redis.call(\"del\",KEYS[1]) else return 0 end",
            "local key = KEYS[1] local n = redis.call('incr', key) redis.call('pexpire', key, tonumber(ARGV[1])) return {n, key}",
            "local from, to = KEYS[1], KEYS[2]\nredis.call('rename', from, to) -- redis.call('get', x)",
            "for i = 1, #KEYS do server.pcall('hset', KEYS[i], unpack(ARGV)) end",
            "redis.call('mset', KEYS[1], 'redis.call(x)', KEYS[2], [[KEYS = 1]]) return redis.call('del', unpack(KEYS))",
            "local t = redis.call('TIME') redis.log(redis.LOG_DEBUG, t[1]) return redis.error_reply('no')",
        ] {
            assert!(uses_only_declared_keys(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn any_doubt_is_a_no() {
        for text in [
            "return redis.call('get', 'k')",
            "return redis.call('get', ARGV[1])",
            "return redis.call('get', KEYS[1] .. ':x')",
            "return redis.call(ARGV[1], KEYS[1])",
            "return redis.call('mget', KEYS[1], ARGV[1])",
            "return redis.call('mset', KEYS[1], unpack(ARGV))",
            "return redis.call('del', KEYS[1], ...)",
            "local call = redis.call return call('get', 'k')",
            "local r = redis return r.call('get', 'k')",
            "return redis['call']('get', 'k')",
            "return pcall(redis.call, 'get', 'k')",
            "return _G.redis.call('get', 'k')",
            "return loadstring('x')()",
            "KEYS[1] = 'k' return redis.call('get', KEYS[1])",
            "local a KEYS[1], a = 'k', 1 return redis.call('get', KEYS[1])",
            "table.insert(KEYS, 1, 'k') return redis.call('get', KEYS[1])",
            "local KEYS = {'k'} return redis.call('get', KEYS[1])",
            "local k = KEYS[1] .. 'x' return redis.call('get', k)",
            "local k = KEYS[1] or 'x' return redis.call('get', k)",
            "local k = KEYS[1] k = 'x' return redis.call('get', k)",
            "local k = KEYS[1] local a a, k = 1, 'x' return redis.call('get', k)",
            "local k = KEYS[1] f(function() local a k, a = 'x', 1 end) return redis.call('get', k)",
            "local k = KEYS[1] for _, k in ipairs(ARGV) do redis.call('get', k) end",
            "local k = KEYS[1] local function f(k) return redis.call('get', k) end",
            "redis.call('select', 1) return redis.call('get', KEYS[1])",
            "return redis.call('sort', KEYS[1], 'by', 'w*')",
            "return redis.call('zunionstore', KEYS[1], 1, 'k')",
            "return redis.call('dbsize')",
            "return redis.call('get', KEYS[1]",
        ] {
            assert!(!uses_only_declared_keys(text.as_bytes()), "{text}");
        }
    }

    proptest! {

        #[test]
        fn a_call_with_a_literal_key_is_never_confined(
            pieces in prop::collection::vec(
                prop::sample::select(vec![
                    "local", "k", "=", ",", "KEYS", "KEYS[1]", "[", "]", "(", ")", "{", "}", "function", "end", "do", "redis",
                    ".", "call", "redis.call(", "'get'", "'del'", "unpack", "...", "#", "1.5", "--\n", "[[]]",
                ]),
                0..16,
            ),
        ) {
            let text = pieces.join(" ");
            uses_only_declared_keys(text.as_bytes());
            let text = format!("{text}; redis.call('get', 'k')");
            prop_assert!(!uses_only_declared_keys(text.as_bytes()));
        }
    }
}
