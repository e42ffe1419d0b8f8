//! Rows of the commands on JSON documents.
//!
//! A filter in a path reveals data through the number of its matches, so every command needs read access to its key.

use super::row::{
    DENYOOM, LOADING, READONLY, READS, READS_AND_UPDATES, STALE, TAKES, WRITE, every_third_from, key,
    keys_but_last_from, module_row, row,
};
use super::{Acl, CommandSpec, Group, Handler, NodeCommand};

const fn json(name: &'static str, number: u32, arity: i8) -> CommandSpec {
    module_row(name, number, arity, Acl::JSON).since("8.0.0")
}

pub(super) const ROWS: &[CommandSpec] = &[
    json("json.arrappend", 24, -4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M + N), M the values that the path visits, N the size of the new values")
        .syntax("key path value [value ...]")
        .about("Appends values to JSON arrays."),
    json("json.arrindex", 25, -4)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M + N), M the values that the path visits, N the size of the arrays")
        .syntax("key path value [start [stop]]")
        .about("Finds the first index of a value in JSON arrays."),
    json("json.arrinsert", 26, -5)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M + N), M the values that the path visits, N the size of the arrays")
        .syntax("key path index value [value ...]")
        .about("Inserts values into JSON arrays."),
    json("json.arrlen", 27, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M), M the values that the path visits")
        .syntax("key [path]")
        .about("Returns the lengths of JSON arrays."),
    json("json.arrpop", 28, -2)
        .flags(&[WRITE])
        .keys(&[key(1, TAKES)])
        .cost("O(M + N), M the values that the path visits, N the size of the arrays")
        .syntax("key [path [index]]")
        .about("Removes and returns one element of each JSON array."),
    json("json.arrtrim", 29, 5)
        .flags(&[WRITE])
        .keys(&[key(1, TAKES)])
        .cost("O(M + N), M the values that the path visits, N the size of the arrays")
        .syntax("key path start stop")
        .about("Keeps only a range of each JSON array."),
    json("json.clear", 30, -2)
        .flags(&[WRITE])
        .keys(&[key(1, TAKES)])
        .cost("O(M + N), M the values that the path visits, N the size of the matches")
        .syntax("key [path]")
        .about("Empties JSON arrays and objects, and sets numbers to 0."),
    row("json.debug", Handler::Container, -2, Group::Generic)
        .since("8.0.0")
        .cost("Depends on the subcommand.")
        .about("Shows how JSON values are stored.")
        .subcommands(DEBUG_SUBCOMMANDS),
    json("json.del", 32, -2)
        .flags(&[WRITE])
        .keys(&[key(1, TAKES)])
        .cost("O(M + N), M the values that the path visits, N the size of the matches")
        .syntax("key [path]")
        .about("Deletes JSON values; deleting the root deletes the key."),
    json("json.forget", 33, -2)
        .flags(&[WRITE])
        .keys(&[key(1, TAKES)])
        .cost("O(M + N), M the values that the path visits, N the size of the matches")
        .syntax("key [path]")
        .about("The same as JSON.DEL."),
    json("json.get", 34, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M + N), M the values that the path visits, N the size of the reply")
        .syntax("key [INDENT indent] [NEWLINE newline] [SPACE space] [path [path ...]]")
        .about("Returns JSON values as text."),
    json("json.merge", 35, -4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M + N), M the values that the path visits, N the size of the old and new values")
        .syntax("key path value [FORMAT JSON]")
        .about("Applies a merge patch to JSON values."),
    json("json.mget", 36, -3)
        .flags(&[READONLY])
        .keys(&[keys_but_last_from(1, READS)])
        .cost("O(M + N), M the values that the path visits, N the size of the reply")
        .syntax("key [key ...] path")
        .about("Returns the values at one path in several JSON documents."),
    json("json.mset", 37, -4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[every_third_from(1, READS_AND_UPDATES)])
        .cost("O(M + N), M the values that the path visits, N the size of the old and new values")
        .syntax("key path value [key path value ...]")
        .about("Sets several JSON values in one step."),
    json("json.numincrby", 38, 4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M), M the values that the path visits")
        .syntax("key path value")
        .about("Adds to JSON numbers."),
    json("json.nummultby", 39, 4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M), M the values that the path visits")
        .syntax("key path value")
        .about("Multiplies JSON numbers."),
    json("json.numpowby", 63, 4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M), M the values that the path visits")
        .syntax("key path value")
        .about("Raises JSON numbers to a power."),
    json("json.objkeys", 40, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M + N), M the values that the path visits, N the size of the reply")
        .syntax("key [path]")
        .about("Returns the member names of JSON objects."),
    json("json.objlen", 41, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M), M the values that the path visits")
        .syntax("key [path]")
        .about("Counts the members of JSON objects."),
    json("json.resp", 42, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M + N), M the values that the path visits, N the size of the reply")
        .syntax("key [path]")
        .about("Returns JSON values as nested replies."),
    json("json.set", 43, -4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M + N), M the values that the path visits, N the size of the old and new values")
        .syntax("key path value [NX | XX] [FPHA precision]")
        .about("Sets JSON values, adds a member or creates a document."),
    json("json.strappend", 44, -3)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M + N), M the values that the path visits, N the size of the strings")
        .syntax("key [path] value")
        .about("Appends to JSON strings."),
    json("json.strlen", 45, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M), M the values that the path visits")
        .syntax("key [path]")
        .about("Returns the lengths of JSON strings in bytes."),
    json("json.toggle", 46, -2)
        .flags(&[WRITE])
        .keys(&[key(1, READS_AND_UPDATES)])
        .cost("O(M), M the values that the path visits")
        .syntax("key [path]")
        .about("Inverts JSON booleans."),
    json("json.type", 47, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .cost("O(M), M the values that the path visits")
        .syntax("key [path]")
        .about("Returns the types of JSON values."),
];

const DEBUG_SUBCOMMANDS: &[CommandSpec] = &[
    row("help", Handler::Node(NodeCommand::ObjectHelp), 2, Group::Generic)
        .shares_handler(48)
        .flags(&[LOADING, STALE])
        .acl(Acl::JSON)
        .since("8.0.0")
        .cost("O(1)")
        .about("Returns help on the subcommands."),
    json("memory", 31, -3)
        .flags(&[READONLY])
        .keys(&[key(2, READS)])
        .cost("O(M + N), M the values that the path visits, N the size of the matches")
        .syntax("key [path]")
        .about("Returns the bytes that JSON values take."),
];
