//! `redis.register_function`, by which the code of a library declares its functions. The errors are those of Redis.

#![expect(clippy::wildcard_enum_match_arm, reason = "the enums of the interpreter are open: others may come")]

use std::collections::BTreeMap;

use mlua::{Function, Lua, MultiValue, RegistryKey, Result, Table, Value};

use crate::failure::raise;
use crate::source::ScriptFlags;

/// The most memory that the declarations of one library may take outside of the Lua heap.
const BYTES_MAX: usize = 4 << 20;
/// What a declaration takes beside its name and description.
const OVERHEAD: usize = 256;

/// What a library says about one of its functions.
#[derive(Debug, Clone)]
pub struct Declaration {
    /// Its name, as registered. Calls may use any case.
    pub name: String,
    /// What it is for.
    pub description: Option<Vec<u8>>,
    /// What it may do.
    pub flags: ScriptFlags,
}

/// The functions of the library that is loading, by their names in lower case.
#[derive(Default)]
pub(crate) struct Registered {
    pub(crate) functions: BTreeMap<String, (Declaration, RegistryKey)>,
    bytes: usize,
}

#[derive(Default)]
struct Arguments {
    name: Option<Vec<u8>>,
    description: Option<Vec<u8>>,
    callback: Option<Function>,
    flags: Option<ScriptFlags>,
}

impl Registered {
    pub(crate) fn add(&mut self, lua: &Lua, values: &MultiValue) -> Result<()> {
        let Arguments { name, description, callback, flags } = parse(values)?;
        let name = name.ok_or_else(|| raise("redis.register_function must get a function name argument"))?;
        let callback =
            callback.ok_or_else(|| raise("redis.register_function must get a callback argument"))?;
        if name.is_empty() || !name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            return Err(raise(
                "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
            ));
        }
        self.bytes += OVERHEAD + name.len() + description.as_ref().map_or(0, Vec::len);
        if self.bytes > BYTES_MAX {
            return Err(raise("The library has too many functions, or too long names and descriptions"));
        }
        let name = String::from_utf8_lossy(&name).into_owned();
        let key = name.to_ascii_lowercase();
        let declaration = Declaration { name, description, flags: flags.unwrap_or(ScriptFlags::empty()) };
        match self.functions.insert(key, (declaration, lua.create_registry_value(callback)?)) {
            Some(_) => Err(raise("Function already exists in the library")),
            None => Ok(()),
        }
    }
}

fn parse(values: &MultiValue) -> Result<Arguments> {
    match (values.len(), values.front(), values.back()) {
        (1, Some(Value::Table(named)), _) => parse_named(named),
        (1, ..) => Err(raise(
            "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
        )),
        (2, Some(name), Some(callback)) => Ok(Arguments {
            name: Some(string(name, "first argument")?),
            callback: Some(function(callback, "second argument")?),
            ..Arguments::default()
        }),
        _ => Err(raise("wrong number of arguments to redis.register_function")),
    }
}

fn parse_named(named: &Table) -> Result<Arguments> {
    let mut arguments = Arguments::default();
    named.for_each(|key: Value, value: Value| {
        match &string(&key, "named argument key given")?.to_ascii_lowercase()[..] {
            b"function_name" => arguments.name = Some(string(&value, "function_name argument given")?),
            b"description" => arguments.description = Some(string(&value, "description argument given")?),
            b"callback" => arguments.callback = Some(function(&value, "callback argument given")?),
            b"flags" => arguments.flags = Some(flags(&value)?),
            _ => return Err(raise("unknown argument given to redis.register_function")),
        }
        Ok(())
    })?;
    Ok(arguments)
}

fn string(value: &Value, what: &str) -> Result<Vec<u8>> {
    match value {
        Value::String(text) => Ok(text.as_bytes().iter().copied().take(BYTES_MAX).collect()),
        Value::Integer(_) | Value::Number(_) => Ok(value.to_string()?.into_bytes()),
        _ => Err(raise(&format!("{what} to redis.register_function must be a string"))),
    }
}

fn function(value: &Value, what: &str) -> Result<Function> {
    value
        .as_function()
        .cloned()
        .ok_or_else(|| raise(&format!("{what} to redis.register_function must be a function")))
}

fn flags(value: &Value) -> Result<ScriptFlags> {
    let Value::Table(names) = value else {
        return Err(raise(
            "flags argument to redis.register_function must be a table representing function flags",
        ));
    };
    names.sequence_values::<Value>().try_fold(ScriptFlags::empty(), |flags, name| {
        let flag = name?.as_string().and_then(|name| ScriptFlags::named(&name.as_bytes()));
        Ok(flags | flag.ok_or_else(|| raise("unknown flag given"))?)
    })
}
