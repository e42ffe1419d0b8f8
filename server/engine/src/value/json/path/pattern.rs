//! The regular expressions of `=~`, `match` and `search`.
//!
//! A lazy DFA takes constant time for a transition that it has seen, and up to the size of the program for a new one. The search
//! is driven from here, so that it pays for what it does and stops at the work limit.

use std::cell::RefCell;
use std::fmt::Display;

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{NFA, WhichCaptures};
use regex_automata::{Anchored, Input};
use regex_syntax::ast::parse::ParserBuilder;
use regex_syntax::hir::translate::TranslatorBuilder;
use regex_syntax::hir::{Dot, Hir, Look, Repetition};

use super::ascii;
use crate::base::error::CommandError;
use crate::value::json::{Budget, Result};

const MAX_PATTERN: usize = 1024;
const MAX_NESTING: u32 = 160;
const MAX_PROGRAM: usize = 1 << 20;
const MAX_REDIS_PROGRAM: usize = 10 << 20;
const MAX_TRANSITION_BYTES: usize = 1 << 20;
const MAX_CACHED: usize = 8;

/// The work of visiting one state of a program, in bytes.
const STATE_WORK: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Search {
    /// `=~`.
    Operator,
    /// `search`.
    Part,
    /// `match`.
    Whole,
}

/// A path's most recently compiled expressions.
#[derive(Default)]
pub(super) struct Patterns(RefCell<Vec<Pattern>>);

struct Pattern {
    source: Vec<u8>,
    search: Search,
    /// `None` if it matches nothing because it is invalid.
    program: Option<Program>,
}

impl Patterns {
    pub(super) fn matches(
        &self,
        source: &[u8],
        search: Search,
        is_redis: bool,
        text: &[u8],
        budget: &Budget,
    ) -> Result<bool> {
        if source.len() > MAX_PATTERN {
            return Err(CommandError::Other("ERR regular expression is longer than 1024 bytes"));
        }
        budget.spend(2, source.len())?;
        let mut cached = self.0.borrow_mut();
        let index = cached.iter().position(|pattern| pattern.source == source && pattern.search == search);
        if index.is_none() {
            cached.truncate(MAX_CACHED - 1);
            let program = Program::compile(&String::from_utf8_lossy(source), search, is_redis, budget)?;
            cached.insert(0, Pattern { source: source.to_vec(), search, program });
        }
        cached[index.unwrap_or(0)].program.as_mut().map_or(Ok(false), |program| program.matches(text, budget))
    }
}

fn invalid(cause: impl Display) -> CommandError {
    CommandError::Worded(format!("ERR invalid regular expression: {cause}"))
}

/// An expression that matches from the start of a text.
fn parse(source: &str, search: Search, is_redis: bool) -> Result<Hir> {
    let mut ast = ParserBuilder::new()
        .nest_limit(MAX_NESTING)
        .build()
        .parse(source)
        .map_err(|error| invalid(error.kind()))?;
    if !is_redis {
        ascii::restrict(&mut ast, &mut false);
    }
    // In the functions, a dot does not match a carriage return either (RFC 9485).
    let mut translator = TranslatorBuilder::new().crlf(search != Search::Operator).build();
    let hir = translator.translate(source, &ast).map_err(|error| invalid(error.kind()))?;
    Ok(if search == Search::Whole {
        Hir::concat(vec![hir, Hir::look(Look::End)])
    } else if hir.properties().look_set_prefix().contains(Look::Start) {
        hir
    } else {
        // The library's own prefix would let `\B` match inside a character.
        let skip = Repetition { min: 0, max: None, greedy: false, sub: Box::new(Hir::dot(Dot::AnyChar)) };
        Hir::concat(vec![Hir::repetition(skip), hir])
    })
}

struct Program {
    dfa: DFA,
    cache: Cache,
}

impl Program {
    fn compile(source: &str, search: Search, is_redis: bool, budget: &Budget) -> Result<Option<Self>> {
        let unicode_classes = source.matches(r"\p").count() + source.matches(r"\P").count();
        budget.spend(256 + 8 * source.len() + 1000 * unicode_classes, 0)?;
        let hir = match parse(source, search, is_redis) {
            Err(_) if is_redis || search != Search::Operator => return Ok(None),
            parsed => parsed?,
        };
        let limit = if is_redis { MAX_REDIS_PROGRAM } else { MAX_PROGRAM };
        let config = NFA::config().which_captures(WhichCaptures::Implicit).nfa_size_limit(Some(limit));
        let nfa = NFA::compiler()
            .configure(config)
            .build_from_hir(&hir)
            .map_err(|_| invalid("it exceeds the size limit"))?;
        budget.spend(0, 8 * nfa.memory_usage())?;
        let config = DFA::config()
            .cache_capacity(MAX_TRANSITION_BYTES)
            .skip_cache_capacity_check(true)
            .unicode_word_boundary(true);
        let dfa = DFA::builder().configure(config).build_from_nfa(nfa).map_err(invalid)?;
        Ok(Some(Self { cache: dfa.create_cache(), dfa }))
    }

    fn matches(&mut self, text: &[u8], budget: &Budget) -> Result<bool> {
        let Self { dfa, cache } = self;
        let input = Input::new(text).anchored(Anchored::Yes);
        let transition_work = STATE_WORK * dfa.get_nfa().states().len();
        let mut state = dfa.start_state_forward(cache, &input).map_err(invalid)?;
        for &byte in text {
            // A tagged state is final.
            if state.is_tagged() {
                break;
            }
            budget.spend(0, 2)?;
            let next = dfa.next_state_untagged(cache, state, byte);
            state = if next.is_unknown() {
                budget.spend(4, transition_work)?;
                dfa.next_state(cache, state, byte).map_err(invalid)?
            } else {
                next
            };
        }
        if state.is_quit() {
            // A DFA cannot find Unicode word boundaries.
            budget.spend(0, transition_work.saturating_mul(text.len()))?;
            let machine = PikeVM::new_from_nfa(dfa.get_nfa().clone()).map_err(invalid)?;
            return Ok(machine.is_match(&mut machine.create_cache(), input));
        }
        Ok(state.is_match() || dfa.next_eoi_state(cache, state).map_err(invalid)?.is_match())
    }
}
