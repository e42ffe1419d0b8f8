//! Cuts the schema down to what `released.txt` lists, and finds the definitions that this leaves unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use protox::prost_reflect::prost_types::source_code_info::Location;
use protox::prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

use super::PACKAGE;

// Field numbers of `descriptor.proto`. A comment names its definition by a path of such numbers and of indexes.
const FILE_MESSAGES: i32 = 4;
const FILE_ENUMS: i32 = 5;
const FILE_SERVICES: i32 = 6;
const NESTED_MESSAGES: i32 = 3;
const NESTED_ENUMS: i32 = 4;
/// The fields of a message, the values of an enum, or the calls of a service.
const MEMBERS: i32 = 2;

fn members(name: &str) -> Option<impl Iterator<Item = &'static str>> {
    let lines = include_str!("released.txt").lines();
    lines.map(|line| line.split(' ')).find_map(|mut words| (words.next()? == name).then_some(words))
}

fn is_listed(name: &str, member: impl Display) -> bool {
    let member = member.to_string();
    members(name).is_some_and(|mut listed| listed.any(|listed| listed == member))
}

/// The comments of one definition's children.
struct Scope<'a> {
    comments: &'a mut Vec<Location>,
    path: Vec<i32>,
}

impl<'a> Scope<'a> {
    fn file(comments: &'a mut Vec<Location>) -> Self {
        Self { comments, path: Vec::new() }
    }

    /// As `Vec::retain_mut`, and keeps the comments with their definitions.
    fn retain<T>(&mut self, list: i32, items: &mut Vec<T>, keep: impl Fn(&mut T, Scope<'_>) -> bool) {
        let path = [&self.path[..], &[list]].concat();
        for index in (0..items.len()).rev() {
            let own = [&path[..], &[index as i32]].concat();
            if keep(&mut items[index], Scope { comments: self.comments, path: own.clone() }) {
                continue;
            }
            items.remove(index);
            self.comments.retain(|comment| !comment.path.starts_with(&own));
            for comment in self.comments.iter_mut() {
                if comment.path.starts_with(&path) && comment.path > own {
                    comment.path[path.len()] -= 1;
                }
            }
        }
    }
}

pub(super) fn released(schema: &FileDescriptorSet) -> FileDescriptorSet {
    let mut released = schema.clone();
    for file in &mut released.file {
        let mut scope = Scope::file(&mut file.source_code_info.get_or_insert_default().location);
        scope.retain(FILE_MESSAGES, &mut file.message_type, |message, scope| cut_message("", message, scope));
        scope.retain(FILE_ENUMS, &mut file.enum_type, |values, scope| cut_enum("", values, scope));
        scope.retain(FILE_SERVICES, &mut file.service, |service, mut scope| {
            let name = service.name().to_owned();
            scope.retain(MEMBERS, &mut service.method, |call, _| is_listed(&name, call.name()));
            members(&name).is_some()
        });
    }
    released
}

fn cut_message(prefix: &str, message: &mut DescriptorProto, mut scope: Scope<'_>) -> bool {
    let name = format!("{prefix}{}", message.name());
    let prefix = format!("{name}.");
    scope.retain(MEMBERS, &mut message.field, |field, _| is_listed(&name, field.number()));
    scope
        .retain(NESTED_MESSAGES, &mut message.nested_type, |inner, scope| cut_message(&prefix, inner, scope));
    scope.retain(NESTED_ENUMS, &mut message.enum_type, |inner, scope| cut_enum(&prefix, inner, scope));
    members(&name).is_some()
}

fn cut_enum(prefix: &str, values: &mut EnumDescriptorProto, mut scope: Scope<'_>) -> bool {
    let name = format!("{prefix}{}", values.name());
    scope.retain(MEMBERS, &mut values.value, |value, _| is_listed(&name, value.number()));
    members(&name).is_some()
}

/// The top-level types that are equal in both schemas, and refer only to such types.
pub(super) fn unchanged(current: &FileDescriptorSet, released: &FileDescriptorSet) -> BTreeSet<String> {
    let mut equal = BTreeMap::new();
    for (new, old) in current.file.iter().zip(&released.file) {
        for message in new.message_type.iter().filter(|message| old.message_type.contains(message)) {
            equal.insert(message.name(), field_types(message));
        }
        for values in new.enum_type.iter().filter(|values| old.enum_type.contains(values)) {
            equal.insert(values.name(), Vec::new());
        }
    }
    loop {
        let names = BTreeSet::from_iter(equal.keys().map(|&name| name.to_owned()));
        equal.retain(|_, types| {
            let mut used = types.iter().filter_map(|path| path.strip_prefix(PACKAGE)?.split('.').next());
            used.all(|name| names.contains(name))
        });
        if equal.len() == names.len() {
            return names;
        }
    }
}

fn field_types(message: &DescriptorProto) -> Vec<&str> {
    let own = message.field.iter().map(|field| field.type_name());
    own.chain(message.nested_type.iter().flat_map(field_types)).collect()
}
