//! Rows of the commands on JSON documents.
//!
//! A filter in a path reveals data through the number of its matches, so every command needs read access to its key.

use super::row::{
    DENYOOM, LOADING, READONLY, READS, READS_AND_UPDATES, STALE, TAKES, WRITE, every_third_from, key,
    keys_but_last_from, row,
};
use super::{Acl, CommandSpec, DataCommand, Group, Handler, Merge, NodeCommand, Routing};

const fn json(name: &'static str, command: DataCommand, arity: i8) -> CommandSpec {
    row(name, Handler::Data(command), arity, Group::Json).acl(Acl::JSON).since("8.0.0")
}

pub(super) const ROWS: &[CommandSpec] = &[
    json("json.arrappend", DataCommand::JsonArrAppend, -4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M + N), M the values that the path visits, N the size of the new values")
        .syntax("key path value [value ...]")
        .about("Appends values to JSON arrays."),
    json("json.arrindex", DataCommand::JsonArrIndex, -4)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M + N), M the values that the path visits, N the size of the arrays")
        .syntax("key path value [start [stop]]")
        .about("Finds the first index of a value in JSON arrays."),
    json("json.arrinsert", DataCommand::JsonArrInsert, -5)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M + N), M the values that the path visits, N the size of the arrays")
        .syntax("key path index value [value ...]")
        .about("Inserts values into JSON arrays."),
    json("json.arrlen", DataCommand::JsonArrLen, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M), M the values that the path visits")
        .syntax("key [path]")
        .about("Returns the lengths of JSON arrays."),
    json("json.arrpop", DataCommand::JsonArrPop, -2)
        .large_reply()
        .flags(&[WRITE])
        .keys(&[key(1, TAKES)])
        .cost("O(M + N), M the values that the path visits, N the size of the arrays")
        .syntax("key [path [index]]")
        .about("Removes and returns one element of each JSON array."),
    json("json.arrtrim", DataCommand::JsonArrTrim, 5)
        .flags(&[WRITE])
        .keys(&[key(1, TAKES)])
        .cost("O(M + N), M the values that the path visits, N the size of the arrays")
        .syntax("key path start stop")
        .about("Keeps only a range of each JSON array."),
    json("json.clear", DataCommand::JsonClear, -2)
        .flags(&[WRITE])
        .keys(&[key(1, TAKES)])
        .cost("O(M + N), M the values that the path visits, N the size of the matches")
        .syntax("key [path]")
        .about("Empties JSON arrays and objects, and sets numbers to 0."),
    row("json.debug", Handler::Container, -2, Group::Json)
        .since("8.0.0")
        .cost("Depends on the subcommand.")
        .about("Shows how JSON values are stored.")
        .subcommands(DEBUG_SUBCOMMANDS),
    json("json.del", DataCommand::JsonDel, -2)
        .flags(&[WRITE])
        .keys(&[key(1, TAKES)])
        .cost("O(M + N), M the values that the path visits, N the size of the matches")
        .syntax("key [path]")
        .about("Deletes JSON values; deleting the root deletes the key."),
    json("json.forget", DataCommand::JsonForget, -2)
        .flags(&[WRITE])
        .keys(&[key(1, TAKES)])
        .cost("O(M + N), M the values that the path visits, N the size of the matches")
        .syntax("key [path]")
        .about("The same as JSON.DEL."),
    json("json.get", DataCommand::JsonGet, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M + N), M the values that the path visits, N the size of the reply")
        .syntax("key [INDENT indent] [NEWLINE newline] [SPACE space] [path [path ...]]")
        .about("Returns JSON values as text."),
    json("json.merge", DataCommand::JsonMerge, -4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M + N), M the values that the path visits, N the size of the old and new values")
        .syntax("key path value [FORMAT JSON]")
        .about("Applies a merge patch to JSON values."),
    json("json.mget", DataCommand::JsonMGet, -3)
        .flags(&[READONLY])
        .keys(&[keys_but_last_from(1, READS)])
        .routing(Routing::Split(Merge::Interleave))
        .cost("O(M + N), M the values that the path visits, N the size of the reply")
        .syntax("key [key ...] path")
        .about("Returns the values at one path in several JSON documents."),
    json("json.mset", DataCommand::JsonMSet, -4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[every_third_from(1, READS_AND_UPDATES)])
        .routing(Routing::Split(Merge::First))
        .cost("O(M + N), M the values that the path visits, N the size of the old and new values")
        .syntax("key path value [key path value ...]")
        .about("Sets several JSON values in one step."),
    json("json.numincrby", DataCommand::JsonNumIncrBy, 4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M), M the values that the path visits")
        .syntax("key path value")
        .about("Adds to JSON numbers."),
    json("json.nummultby", DataCommand::JsonNumMultBy, 4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M), M the values that the path visits")
        .syntax("key path value")
        .about("Multiplies JSON numbers."),
    json("json.numpowby", DataCommand::JsonNumPowBy, 4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M), M the values that the path visits")
        .syntax("key path value")
        .about("Raises JSON numbers to a power."),
    json("json.objkeys", DataCommand::JsonObjKeys, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M + N), M the values that the path visits, N the size of the reply")
        .syntax("key [path]")
        .about("Returns the member names of JSON objects."),
    json("json.objlen", DataCommand::JsonObjLen, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M), M the values that the path visits")
        .syntax("key [path]")
        .about("Counts the members of JSON objects."),
    json("json.resp", DataCommand::JsonResp, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M + N), M the values that the path visits, N the size of the reply")
        .syntax("key [path]")
        .about("Returns JSON values as nested replies."),
    json("json.set", DataCommand::JsonSet, -4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M + N), M the values that the path visits, N the size of the old and new values")
        .syntax("key path value [NX | XX] [FPHA precision]")
        .about("Sets JSON values, adds a member or creates a document."),
    json("json.strappend", DataCommand::JsonStrAppend, -3)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M + N), M the values that the path visits, N the size of the strings")
        .syntax("key [path] value")
        .about("Appends to JSON strings."),
    json("json.strlen", DataCommand::JsonStrLen, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M), M the values that the path visits")
        .syntax("key [path]")
        .about("Returns the lengths of JSON strings in bytes."),
    json("json.toggle", DataCommand::JsonToggle, -2)
        .flags(&[WRITE])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M), M the values that the path visits")
        .syntax("key [path]")
        .about("Inverts JSON booleans."),
    json("json.type", DataCommand::JsonType, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M), M the values that the path visits")
        .syntax("key [path]")
        .about("Returns the types of JSON values."),
];

const DEBUG_SUBCOMMANDS: &[CommandSpec] = &[
    row("help", Handler::Node(NodeCommand::JsonDebugHelp), 2, Group::Json)
        .flags(&[LOADING, STALE])
        .acl(Acl::JSON)
        .since("8.0.0")
        .cost("O(1)")
        .about("Returns help on the subcommands."),
    json("memory", DataCommand::JsonDebugMemory, -3)
        .flags(&[READONLY])
        .keys(&[key(2, READS)])
        .cost("O(M + N), M the values that the path visits, N the size of the matches")
        .syntax("key [path]")
        .about("Returns the bytes that JSON values take."),
];
