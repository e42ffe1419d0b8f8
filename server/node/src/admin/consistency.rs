//! `CLIENT STALENESS`, `CLIENT POSITION` and `CLIENT AFTER`, which share the handler of `CLIENT DURABILITY`.

use nuthatch_proto::position::{SHARDS_MAX, Token};
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::{Call, client};

pub(super) fn run(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let (args, reads) = (call.args, &mut call.session.reads);
    let is = |index, word: &str| args.at(index).eq_ignore_ascii_case(word.as_bytes());
    let is_on = !(args.len() == 3 && is(2, "off"));
    let outcome = if is(1, "staleness") {
        is_on.then(|| milliseconds(args.at(2))).transpose().map(|bound| reads.staleness = bound)
    } else if is(1, "after") {
        is_on.then(|| merged(args.skip(2))).transpose().map(|token| reads.set_token(token))
    } else if is(1, "position") {
        let mut token = call.session.last_write.token(call.node);
        reads.token().into_iter().for_each(|after| token.merge(after));
        return reply.bulk(token.to_string().as_bytes());
    } else {
        return client::durability(call, reply);
    };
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
