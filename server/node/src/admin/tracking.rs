//! CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO: the commands of client-side caching.

use std::sync::Arc;

use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::resp::number::parse_integer;

use super::{Call, NOT_INTEGER, SYNTAX_ERROR, queries, text};
use crate::clients::tracking::{Mode, Options, Tracker};
use crate::state::proxy::ClientRequest;

/// The limits of one client's prefixes. Every write is compared with every prefix.
const PREFIXES_MAX: usize = 1024;
const PREFIX_BYTES_MAX: usize = 64 * 1024;

pub(crate) const NO_TARGET: &str = "ERR The client ID you want redirect to does not exist";

/// The words behind ON or OFF.
#[derive(Default)]
struct Request<'a> {
    redirect: Option<u64>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
    prefixes: Vec<&'a [u8]>,
}

pub(super) fn switch(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let tracking = &call.node.effects.tracking;
    let switched = parse(&call).and_then(|request| match call.args.at(2).to_ascii_lowercase().as_slice() {
        b"on" => options(&call, &request).map(Some),
        b"off" => Ok(None),
        _ => Err(SYNTAX_ERROR.to_owned()),
    });
    match switched {
        Ok(Some(options)) => {
            let is_elsewhere = queries::are_needed(&call)
                && options
                    .redirect
                    .as_ref()
                    .is_some_and(|target| call.node.clients.get_proxied(target.id).is_none());
            let tracker = tracking.enable(&call.session.client, options);
            let before = call.session.tracker.replace(Arc::clone(&tracker));
            if is_elsewhere {
                return queries::defer(call.session, ClientRequest::Redirect { tracker, before }, reply);
            }
        }
        Ok(None) => call.session.stop_tracking(tracking),
        Err(error) => return reply.error(&error),
    }
    reply.ok();
}

fn parse<'a>(call: &Call<'a>) -> Result<Request<'a>, String> {
    let (mut request, mut words) = (Request::default(), call.args.skip(3).iter());
    while let Some(word) = words.next() {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        match () {
            () if is("bcast") => request.broadcast = true,
            () if is("optin") => request.opt_in = true,
            () if is("optout") => request.opt_out = true,
            () if is("noloop") => request.no_loop = true,
            () if is("prefix") => request.prefixes.push(words.next().ok_or(SYNTAX_ERROR)?),
            () if is("redirect") => {
                let id = words.next().ok_or(SYNTAX_ERROR)?;
                if request.redirect.is_some() {
                    return Err("ERR A client can only redirect to a single other client".to_owned());
                }
                request.redirect = Some(parse_integer(id).ok_or(NOT_INTEGER)?.cast_unsigned());
            }
            () => return Err(SYNTAX_ERROR.to_owned()),
        }
    }
    Ok(request)
}

/// The options from now on: prefixes add to those that the client has.
fn options(call: &Call<'_>, request: &Request<'_>) -> Result<Options, String> {
    let clients = &call.node.clients;
    let find = |id| match call.session.proxy {
        Some(_) => clients.get_proxied(id).or_else(|| clients.stand_in(id, &call.session.client)),
        None => clients.get(id),
    };
    let redirect = request.redirect.map(|id| find(id).ok_or(NO_TARGET)).transpose()?;
    let before = call.session.tracker.as_ref().map(|tracker| &tracker.options);
    let mode = mode(request, before.map(|before| before.mode))?;
    let mut prefixes = before.map(|before| before.prefixes.clone()).unwrap_or_default();
    let bytes: usize = prefixes
        .iter()
        .map(|prefix| prefix.len())
        .chain(request.prefixes.iter().map(|prefix| prefix.len()))
        .sum();
    if prefixes.len() + request.prefixes.len() > PREFIXES_MAX || bytes > PREFIX_BYTES_MAX {
        return Err(format!(
            "ERR A client can have at most {PREFIXES_MAX} prefixes, of {PREFIX_BYTES_MAX} bytes together"
        ));
    }
    for (index, prefix) in request.prefixes.iter().enumerate() {
        let overlaps = |other: &&[u8]| other.starts_with(prefix) || prefix.starts_with(other);
        let existing =
            prefixes.iter().map(|other| &**other).find(overlaps).map(|other| ("an existing", other));
        let provided = || {
            request.prefixes[index + 1..]
                .iter()
                .copied()
                .find(overlaps)
                .map(|other| ("another provided", other))
        };
        if let Some((which, other)) = existing.or_else(provided) {
            let (prefix, other) = (text(prefix), text(other));
            return Err(format!(
                "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
            ));
        }
    }
    prefixes.extend(request.prefixes.iter().copied().map(Arc::from));
    if request.broadcast && request.prefixes.is_empty() {
        prefixes = vec![Arc::from([])];
    }
    Ok(Options { mode, redirect, no_loop: request.no_loop, prefixes })
}

fn mode(request: &Request<'_>, before: Option<Mode>) -> Result<Mode, &'static str> {
    if !request.broadcast && !request.prefixes.is_empty() {
        return Err("ERR PREFIX option requires BCAST mode to be enabled");
    }
    if before.is_some_and(|before| (before == Mode::Broadcast) != request.broadcast) {
        return Err(
            "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a \
             different mode.",
        );
    }
    match (request.broadcast, request.opt_in, request.opt_out, before) {
        (true, false, false, _) => Ok(Mode::Broadcast),
        (true, ..) => Err("ERR OPTIN and OPTOUT are not compatible with BCAST"),
        (_, true, true, _) => Err("ERR You can't use both OPTIN and OPTOUT"),
        (_, true, _, Some(Mode::OptOut)) | (_, _, true, Some(Mode::OptIn)) => Err(
            "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a \
             different mode.",
        ),
        (_, true, ..) => Ok(Mode::OptIn),
        (_, _, true, _) => Ok(Mode::OptOut),
        _ => Ok(Mode::Default),
    }
}

pub(super) fn caching(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let Some(mode) = call.session.tracker.as_ref().map(|tracker| tracker.options.mode) else {
        return reply.error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        );
    };
    match (call.args.at(2).to_ascii_lowercase().as_slice(), mode) {
        (b"yes", Mode::OptIn) | (b"no", Mode::OptOut) => {
            call.session.caching = true;
            reply.ok();
        }
        (b"yes", _) => {
            reply.error("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
        }
        (b"no", _) => {
            reply.error("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
        }
        _ => reply.error(SYNTAX_ERROR),
    }
}

/// The id that a client's messages go to: 0 for its own, -1 if it does not track.
pub(super) fn redirect(tracker: Option<&Tracker>) -> i64 {
    tracker
        .map_or(-1, |tracker| tracker.options.redirect.as_ref().map_or(0, |target| target.id.cast_signed()))
}

pub(super) fn info(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let (tracker, caching) = (call.session.tracker.as_deref(), call.session.caching);
    let mode = tracker.map(|tracker| tracker.options.mode);
    let flags = [
        (tracker.is_none(), "off"),
        (tracker.is_some(), "on"),
        (mode == Some(Mode::Broadcast), "bcast"),
        (mode == Some(Mode::OptIn), "optin"),
        (mode == Some(Mode::OptIn) && caching, "caching-yes"),
        (mode == Some(Mode::OptOut), "optout"),
        (mode == Some(Mode::OptOut) && caching, "caching-no"),
        (tracker.is_some_and(|tracker| tracker.options.no_loop), "noloop"),
        (tracker.is_some_and(Tracker::is_broken), "broken_redirect"),
    ];
    let flags = flags.iter().filter(|(is_set, _)| *is_set);
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.clone().count());
    flags.for_each(|(_, flag)| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(redirect(tracker));
    let mut prefixes = tracker.map(|tracker| tracker.options.prefixes.clone()).unwrap_or_default();
    prefixes.sort_unstable();
    reply.bulk(b"prefixes");
    reply.array(prefixes.len());
    prefixes.iter().for_each(|prefix| reply.bulk(prefix));
}
