//! FUNCTION: changing and listing the libraries.

use nuthatch_engine::libraries::{Conflicts, Edit};
use nuthatch_lua::Library;
use nuthatch_proto::glob::{self, Case};
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::{Call, NO_CLUSTER, SYNTAX_ERROR, text};
use crate::ops::libraries::{self, EditError};
use crate::state::Node;
use crate::state::deferral::{Flow, Rules};

/// The edit that a request asks for; or nothing, and the reply says why.
fn parse(args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Option<Edit> {
    match Edit::parse(args) {
        Some(Ok(edit)) => return Some(edit),
        Some(Err(error)) => reply.error(&EditError::from(error).to_string()),
        None => reply.error(SYNTAX_ERROR),
    }
    None
}

fn answer(edit: &Edit, outcome: Result<(), EditError>, reply: &mut ReplyWriter<'_>) {
    match (outcome, edit) {
        (Err(error), _) => reply.error(&error.to_string()),
        (Ok(()), Edit::Load(library, _)) => library.iter().for_each(|(name, _)| reply.bulk(name.as_bytes())),
        (Ok(()), Edit::Delete(_) | Edit::Restore(..)) => reply.ok(),
    }
}

/// LOAD, DELETE, FLUSH and RESTORE.
pub(super) fn edit(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let Some(edit) = parse(call.args, reply) else { return Flow::Done };
    if !call.node.in_cluster() {
        answer(&edit, libraries::apply(call.node, &edit, Conflicts::Refuse), reply);
        return Flow::Done;
    }
    // A transaction cannot wait for the cluster, so it may only repeat what is so already.
    if call.session.executing
        && edit
            .changes(&call.node.libraries(), Conflicts::AllowRepeat)
            .is_ok_and(|changes| changes.is_empty())
    {
        answer(&edit, Ok(()), reply);
        return Flow::Done;
    }
    call.session.finish(Rules::Work, async |call| {
        edit_in_cluster(call.node, call.args, call.reply).await;
        Flow::Done
    })
}

async fn edit_in_cluster(node: &Node, args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    let Some(cluster) = &node.cluster else { return reply.error(NO_CLUSTER) };
    if let Some(edit) = parse(args, reply) {
        answer(&edit, libraries::propose(node, cluster, &edit, Conflicts::AllowRepeat).await, reply);
    }
}

pub(super) fn list(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let (mut with_code, mut pattern, mut words) = (false, None, call.args.skip(2).iter());
    while let Some(word) = words.next() {
        if !with_code && word.eq_ignore_ascii_case(b"withcode") {
            with_code = true;
        } else if pattern.is_none() && word.eq_ignore_ascii_case(b"libraryname") {
            let Some(given) = words.next() else {
                return reply.error("ERR library name argument was not given");
            };
            pattern = Some(given);
        } else {
            return reply.error(&format!("ERR Unknown argument {}", text(word)));
        }
    }
    libraries::refresh(call.node);
    let catalog = call.node.scripts.functions.catalog();
    let matches =
        |name: &str| pattern.is_none_or(|pattern| glob::matches(pattern, name.as_bytes(), Case::Insensitive));
    let listed: Vec<_> = catalog.libraries.iter().filter(|(name, _)| matches(name)).collect();
    reply.array(listed.len());
    listed.iter().for_each(|(name, library)| describe(name, library, with_code, reply));
}

fn describe(name: &str, library: &Library, with_code: bool, reply: &mut ReplyWriter<'_>) {
    reply.map(3 + usize::from(with_code));
    ["library_name", name, "engine", "LUA", "functions"].iter().for_each(|word| reply.bulk(word.as_bytes()));
    reply.array(library.functions.len());
    for (function, _) in &library.functions {
        reply.map(3);
        ["name", &function.name, "description"].iter().for_each(|word| reply.bulk(word.as_bytes()));
        reply.bulk_or_null(function.description.as_deref());
        reply.bulk(b"flags");
        reply.set(function.flags.names().count());
        function.flags.names().for_each(|flag| reply.simple(flag));
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(&library.code);
    }
}

pub(super) fn stats(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    libraries::refresh(call.node);
    let (scripts, catalog) = (&call.node.scripts, call.node.scripts.functions.catalog());
    reply.map(2);
    reply.bulk(b"running_script");
    if let Some((milliseconds, request)) = scripts.running.oldest_function(call.now) {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk_or_null(request.get(1).map(Vec::as_slice));
        reply.bulk(b"command");
        reply.array(request.len());
        request.iter().for_each(|word| reply.bulk(word));
        reply.bulk(b"duration_ms");
        reply.integer(i64::try_from(milliseconds).unwrap_or(i64::MAX));
    } else {
        reply.null();
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.count(catalog.libraries.len());
    reply.bulk(b"functions_count");
    reply.count(catalog.function_count());
}
