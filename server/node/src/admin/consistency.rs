//! `CLIENT STALENESS`, `CLIENT POSITION` and `CLIENT AFTER`.

use nuthatch_proto::position::{SHARDS_MAX, Token};
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::Call;

pub(super) fn staleness(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let bound = is_on(call.args).then(|| milliseconds(call.args.at(2))).transpose();
    answer(bound.map(|bound| call.session.reads.staleness = bound), reply);
}

pub(super) fn after(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let token = is_on(call.args).then(|| merged(call.args.skip(2))).transpose();
    answer(token.map(|token| call.session.reads.set_token(token)), reply);
}

pub(super) fn position(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let mut token = call.session.last_write.token(call.node);
    call.session.reads.token().into_iter().for_each(|after| token.merge(after));
    reply.bulk(token.to_string().as_bytes());
}

fn is_on(args: Args<'_>) -> bool {
    !(args.len() == 3 && args.at(2).eq_ignore_ascii_case(b"off"))
}

fn answer(outcome: Result<(), String>, reply: &mut ReplyWriter<'_>) {
    match outcome {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(&error),
    }
}

fn milliseconds(word: &[u8]) -> Result<u32, String> {
    let bound = parse_integer(word).and_then(|number| number.try_into().ok());
    bound.ok_or_else(|| format!("ERR The staleness must be OFF, or 0 to {} milliseconds", u32::MAX))
}

fn merged(words: Args<'_>) -> Result<Token, String> {
    let mut token = Token::default();
    for word in words.iter() {
        token.merge(&Token::parse(word).map_err(|error| format!("ERR {error}"))?);
        if !token.is_within_limits() {
            return Err(format!("ERR The position tokens name more than {SHARDS_MAX} shards"));
        }
    }
    Ok(token)
}
