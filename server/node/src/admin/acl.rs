//! The ACL subcommands that change no user. The others are in [`edit`].

pub(crate) mod edit;

use std::path::PathBuf;

use nuthatch_acl::{Selector, commands_in, file, full_name};
use nuthatch_config::{Config, replace_private_file};
use nuthatch_proto::command_table::{Acl, lookup};
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::resolve::resolve;
use super::{Call, NOT_INTEGER, sentinel, text, wrong_subcommand};
use crate::clients::users::files::Update;
use crate::sys::clock;

const GENPASS_BITS_MAX: i64 = 4096;

const NO_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. Set the option aclfile, \
    or store the users in the configuration file with CONFIG REWRITE.";

fn acl_file(config: &Config) -> Result<PathBuf, String> {
    config.settings().acl.file.clone().ok_or_else(|| NO_FILE.to_owned())
}

fn bulks(items: impl IntoIterator<Item = impl ToString>, reply: &mut ReplyWriter<'_>) {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    reply.array(items.len());
    items.iter().for_each(|item| reply.bulk(item.as_bytes()));
}

fn field(name: &str, value: &str, reply: &mut ReplyWriter<'_>) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

pub(super) fn users(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    bulks(call.node.users.all().keys(), reply);
}

pub(super) fn list(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    bulks(file::lines(&call.node.users.all()), reply);
}

pub(super) fn cat(args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    match args.get(2).map(Acl::by_name) {
        _ if args.len() > 3 => reply.error_bytes(&wrong_subcommand("ACL", args)),
        None => bulks(Acl::all().words(), reply),
        Some(Some(category)) => bulks(commands_in(category).map(full_name), reply),
        Some(None) => reply.error(&format!("ERR Unknown category '{:.128}'", text(args.at(2)))),
    }
}

pub(super) fn get_user(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let Some(user) = call.node.users.get(call.args.at(2)) else { return reply.null() };
    let permissions = |selector: &Selector, reply: &mut ReplyWriter<'_>| {
        field("commands", &selector.commands(), reply);
        field("keys", &selector.keys(), reply);
        field("channels", &selector.channels(), reply);
        // Other users keep the reply of Redis, which some clients read by position.
        if user.is_confined() {
            field("databases", &selector.databases(), reply);
        }
    };
    let flags = user.flags();
    reply.map(6 + usize::from(user.is_confined()));
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    bulks(user.passwords(), reply);
    permissions(user.root(), reply);
    reply.bulk(b"selectors");
    reply.array(user.selectors().len());
    for selector in user.selectors() {
        reply.map(3 + usize::from(user.is_confined()));
        permissions(selector, reply);
    }
}

pub(super) fn dry_run(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let (name, request) = (text(call.args.at(2)), call.args.skip(3));
    let Some(user) = call.node.users.get(call.args.at(2)) else {
        return reply.error(&format!("ERR User '{name:.256}' not found"));
    };
    let resolved = match lookup(request.at(0)) {
        Some(spec) => resolve(Some(spec), request),
        None if request.at(0).eq_ignore_ascii_case(b"sentinel") => sentinel::resolve(None, request),
        None => return reply.error(&format!("ERR Command '{:.128}' not found", text(request.at(0)))),
    };
    let dialect = call.node.config.settings().acl.options.dialect;
    match resolved.map(|spec| (spec, user.check(call.session.db, spec, request))) {
        Ok((_, Ok(()))) => reply.ok(),
        Ok((spec, Err(denial))) => reply.bulk(denial.explain(&name, spec, request, dialect).as_bytes()),
        Err(error) => reply.error_bytes(&error),
    }
}

pub(super) fn gen_pass(args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    let bits = match args.get(2).map_or(Some(256), parse_integer) {
        _ if args.len() > 3 => return reply.error_bytes(&wrong_subcommand("ACL", args)),
        Some(bits @ 1..=GENPASS_BITS_MAX) => bits as usize,
        Some(_) => {
            return reply.error(&format!(
                "ERR ACL GENPASS argument must be the number of bits for the output password, a positive \
             number up to {GENPASS_BITS_MAX}"
            ));
        }
        None => return reply.error(NOT_INTEGER),
    };
    let mut digits = vec![0; bits.div_ceil(4)];
    if let Err(error) = getrandom::fill(&mut digits) {
        return reply.error(&format!("ERR The system provides no random numbers: {error}"));
    }
    digits.iter_mut().for_each(|digit| *digit = b"0123456789abcdef"[usize::from(*digit % 16)]);
    reply.bulk(&digits);
}

pub(super) fn log(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let count = match call.args.get(2) {
        _ if call.args.len() > 3 => return reply.error_bytes(&wrong_subcommand("ACL", call.args)),
        Some(word) if word.eq_ignore_ascii_case(b"reset") => {
            call.node.acl_log.clear();
            return reply.ok();
        }
        count => count.map_or(Some(10), parse_integer),
    };
    let Some(count) = count else { return reply.error(NOT_INTEGER) };
    let entries = call.node.acl_log.newest(usize::try_from(count).unwrap_or(0));
    reply.array(entries.len());
    for entry in entries {
        reply.map(10);
        reply.bulk(b"count");
        reply.count(entry.count);
        field("reason", entry.event.reason.name(), reply);
        field("context", entry.event.context, reply);
        field("object", &entry.event.object, reply);
        field("username", &entry.event.user, reply);
        reply.bulk(b"age-seconds");
        reply.double(call.now.0.saturating_sub(entry.updated.0) as f64 / 1000.0);
        field("client-info", &entry.client, reply);
        reply.bulk(b"entry-id");
        reply.count(entry.id);
        reply.bulk(b"timestamp-created");
        reply.integer(clock::to_wall(entry.created).0.cast_signed());
        reply.bulk(b"timestamp-last-updated");
        reply.integer(clock::to_wall(entry.updated).0.cast_signed());
    }
}

pub(super) fn save(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let saved = acl_file(&call.node.config).and_then(|path| {
        let written = call.node.users.save(Update::AclFile, &call.node.config, |users| {
            replace_private_file(&path, &file::lines(&users).map(|line| line + "\n").collect::<String>())
        });
        written.map_err(|error| {
            format!("ERR There was an error trying to save the ACLs to {}: {error}", path.display())
        })
    });
    match saved {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(&error),
    }
}
