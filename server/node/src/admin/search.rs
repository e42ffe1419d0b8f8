//! What the `FT.*` commands share wherever they run: their arguments, permissions and cursors.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_acl::Denial;
use nuthatch_budget::Share;
use nuthatch_engine::check_paths;
use nuthatch_proto::command_table::{CommandSpec, Flags, Handler, KeyspaceCommand};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_search::{Answer, Edit, Error, Limits, Owner, Request, Schema};

use super::audit;
use crate::clients::monitors::Sender;
use crate::state::Node;
use crate::state::search::Task;
use crate::state::session::Session;
use crate::sys::clock;
use crate::sys::memory::BUDGET;

/// A step yields its thread after so long.
pub(crate) const SLICE: Duration = Duration::from_millis(1);

/// Checks a request. The error is its reply.
pub(crate) fn prepare(
    node: &Node,
    session: &Session,
    spec: &CommandSpec,
    args: Args<'_>,
    sender: Sender,
) -> Result<Task, String> {
    // The parser's errors describe the index, so they are only for its users.
    check_access(node, session, spec, args, sender, || named_indexes(node, session.db, spec, args))?;
    let (task, subjects) = parse(node, session.db, spec, args).map_err(|error| error.to_string())?;
    // A new index has no name to look up, and an alias may have moved since.
    check_access(node, session, spec, args, sender, || subjects)?;
    Ok(task)
}

fn check_access(
    node: &Node,
    session: &Session,
    spec: &CommandSpec,
    args: Args<'_>,
    sender: Sender,
    subjects: impl FnOnce() -> Subjects,
) -> Result<(), String> {
    use KeyspaceCommand as C;
    let Some(login) = session.auth.restrictions() else { return Ok(()) };
    let is_cursor = matches!(spec.handler, Handler::Keyspace(C::FtCursorRead | C::FtCursorDel));
    let changes_index = spec.flags.contains(Flags::WRITE) && !is_cursor;
    let is_permitted = |schema: &Arc<Schema>| {
        login.user.may_access_prefixes(session.db, spec, args, schema.prefixes(), changes_index)
    };
    if subjects().iter().flatten().all(is_permitted) {
        return Ok(());
    }
    let position = if is_cursor { 2 } else { 1 };
    audit::denial(node, session, spec, args, Denial::Key(position), sender);
    Err(format!(
        "NOPERM User {} has no permissions to access all keys under the index's prefixes",
        login.name()
    ))
}

/// The existing indexes that the arguments name.
fn named_indexes(node: &Node, db: usize, spec: &CommandSpec, args: Args<'_>) -> Subjects {
    use KeyspaceCommand as C;
    let at = |position| Some(Arc::clone(node.engine.index(db, args.get(position)?)?.schema()));
    let is_any = |commands: [C; 2]| commands.map(Handler::Keyspace).contains(&spec.handler);
    if is_any([C::FtList, C::FtCreate]) {
        [None, None]
    } else if is_any([C::FtCursorRead, C::FtCursorDel]) {
        [at(2), None]
    } else if is_any([C::FtAliasAdd, C::FtAliasUpdate]) {
        [at(1), at(2)]
    } else {
        [at(1), None]
    }
}

/// The indexes that a request is about. Moving an alias concerns two.
type Subjects = [Option<Arc<Schema>>; 2];

/// An edit is about the index that its name stands for, before and after.
fn parse_edit(node: &Node, db: usize, spec: &CommandSpec, args: Args<'_>) -> Result<(Task, Subjects), Error> {
    let mut edit = Edit::parse(spec.name, args.skip(1))?;
    if let Edit::Create(schema) = &edit {
        check_paths(schema, schema.identifiers())?;
        let subjects = [None, Some(Arc::clone(schema))];
        if schema.skips_initial_scan() {
            // An application that creates its index at every start expects `Index already exists`.
            edit.apply(&mut node.engine.definitions(), db)?;
            return Ok((Task::CreateEmpty(Arc::clone(schema)), subjects));
        }
        return Ok((Task::Edit(edit), subjects));
    }
    let mut all = node.engine.definitions();
    let before = all.resolve(db, edit.name()).cloned();
    if let (Edit::Alter { index, .. }, Some(schema)) = (&mut edit, &before) {
        *index = schema.name().to_vec();
    }
    edit.apply(&mut all, db)?;
    let after = all.resolve(db, edit.name()).cloned();
    if let Some(schema) = &after {
        check_paths(schema, schema.identifiers())?;
    }
    Ok((Task::Edit(edit), [before, after]))
}

fn parse(node: &Node, db: usize, spec: &CommandSpec, args: Args<'_>) -> Result<(Task, Subjects), Error> {
    use KeyspaceCommand as C;
    let is = |command| spec.handler == Handler::Keyspace(command);
    if is(C::FtList) {
        return Ok((Task::List, [None, None]));
    }
    if [C::FtCreate, C::FtAlter, C::FtAliasAdd, C::FtAliasUpdate, C::FtAliasDel].into_iter().any(is) {
        return parse_edit(node, db, spec, args);
    }
    let is_cursor = is(C::FtCursorRead) || is(C::FtCursorDel);
    let index = node.engine.index(db, args.at(1 + usize::from(is_cursor))).ok_or(Error::UnknownIndex)?;
    let schema = Arc::clone(index.schema());
    let number =
        |position| args.get(position).and_then(parse_integer).and_then(|number| u64::try_from(number).ok());
    let is_word = |position, word: &str| args.at(position).eq_ignore_ascii_case(word.as_bytes());
    let syntax_error = || Error::Invalid("syntax error".to_owned());
    let task = if is_cursor {
        let id = number(3).ok_or_else(|| Error::Invalid("Bad cursor ID".to_owned()))?;
        match args.len() {
            4 if is(C::FtCursorDel) => Task::DeleteCursor(id),
            4 => Task::ReadCursor(id, 0),
            6 if is_word(4, "COUNT") => Task::ReadCursor(id, number(5).ok_or_else(syntax_error)? as usize),
            _ => return Err(syntax_error()),
        }
    } else if is(C::FtDropIndex) {
        match args.len() {
            2 => Task::Edit(Edit::drop_of(&schema)),
            // Older releases of redis-py send an empty word in place of DD.
            3 if is_word(2, "") => Task::Edit(Edit::drop_of(&schema)),
            // The index also covers the keys that the option was meant to leave out.
            3 if is_word(2, "DD") && schema.skips_initial_scan() => {
                return Err(Error::Unsupported("DD on an index with SKIPINITIALSCAN".to_owned()));
            }
            3 if is_word(2, "DD") => Task::DropWithDocuments(Arc::clone(&schema)),
            _ => return Err(syntax_error()),
        }
    } else if is(C::FtInfo) {
        Task::Info(index)
    } else {
        let settings = node.config.settings();
        let limits = Limits { timeout: settings.search_timeout, bytes: settings.search_max_bytes };
        let parse = if is(C::FtSearch) { Request::search } else { Request::aggregate };
        let request = parse(Arc::clone(&schema), args.skip(2), limits)?;
        check_paths(&schema, request.identifiers().filter(|identifier| identifier.starts_with(b"$")))?;
        Task::Query(index, request.into())
    };
    Ok((task, [Some(schema), None]))
}

/// The request for other nodes. It names the index, so that all shards use the same one while an alias moves.
pub(crate) fn forwarded_words<'a>(task: &'a Task, args: Args<'a>) -> Vec<&'a [u8]> {
    let mut words = Vec::from_iter(args.iter());
    match task {
        Task::Info(index) | Task::Query(index, _) => words[1] = index.schema().name(),
        Task::DropWithDocuments(schema) => words[1] = schema.name(),
        Task::List | Task::Edit(_) | Task::CreateEmpty(_) | Task::ReadCursor(..) | Task::DeleteCursor(_) => {}
    }
    words
}

/// How long a task may take.
pub(crate) fn timeout(node: &Node, task: &Task) -> Duration {
    match task {
        Task::Query(_, request) => request.timeout(),
        Task::Info(_) | Task::ReadCursor(..) | Task::DeleteCursor(_) => node.config.settings().search_timeout,
        Task::List | Task::Edit(_) | Task::CreateEmpty(_) | Task::DropWithDocuments(_) => Duration::MAX,
    }
}

/// The upper bits of the numbers of a node's cursors. A whole number has 52 bits, so that JavaScript can hold it.
fn cursor_prefix(NodeId([a, b, c, ..]): NodeId) -> u64 {
    u64::from_be_bytes([0, a & 0xF, b, c, 0, 0, 0, 0])
}

/// The other nodes that may hold a cursor.
pub(crate) fn cursor_holders(node: &Node, id: u64) -> Vec<NodeId> {
    let Some(view) = node.cluster.as_ref().map(|cluster| cluster.view()) else { return Vec::new() };
    let others = view.topology.all_nodes().map(|node| node.id).filter(|&other| other != view.me);
    others.filter(|&other| cursor_prefix(other) >> 32 == id >> 32).collect()
}

pub(crate) fn cursor_owner(node: &Node, session: &Session, index: &[u8], id: u64) -> Owner {
    Owner {
        id,
        user: session.auth.user_name().to_owned(),
        index: (session.db, index.to_vec()),
        now: Duration::from_millis(clock::now().0),
        bytes_max: node.config.settings().search_max_bytes.min(BUDGET.share(Share::Cursors)),
    }
}

/// Writes the reply to `FT.SEARCH` or `FT.AGGREGATE`.
pub(crate) fn answer(
    node: &Node,
    session: &Session,
    index: &[u8],
    answer: Answer,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), Error> {
    let mut has_cursor = false;
    let owner = || {
        has_cursor = true;
        let prefix = node.cluster.as_ref().map_or(0, |cluster| cursor_prefix(cluster.view().me));
        let random = clock::seed().unwrap_or(session.client.id) as u32;
        cursor_owner(node, session, index, prefix | u64::from(random.max(1)))
    };
    answer.write(&node.cursors.all, owner, reply)?;
    if has_cursor {
        node.cursors.review();
    }
    Ok(())
}
