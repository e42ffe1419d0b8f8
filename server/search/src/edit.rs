//! Changes to the definitions, and the commands that stand for them.

use std::sync::Arc;

use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;

use crate::definitions::Definitions;
use crate::error::{Error, Result, invalid};
use crate::schema::{ENCODED_MAX, NAME_MAX, Schema};
use crate::words::Words;

/// A change to the definitions of one database.
#[derive(Debug, Clone)]
pub enum Edit {
    Create(Arc<Schema>),
    Alter {
        index: Vec<u8>,
        fields: OwnedArgs,
    },
    Drop {
        index: Vec<u8>,
    },
    AddAlias {
        alias: Vec<u8>,
        index: Vec<u8>,
    },
    UpdateAlias {
        alias: Vec<u8>,
        index: Vec<u8>,
    },
    DeleteAlias {
        alias: Vec<u8>,
    },
    /// `FLUSHDB`.
    Clear,
}

fn name(words: &mut Words<'_>) -> Result<Vec<u8>> {
    match words.next() {
        Some(name) if name.len() <= NAME_MAX => Ok(name.to_vec()),
        Some(_) | None => invalid(format!("The name of an index or an alias is limited to {NAME_MAX} bytes")),
    }
}

impl Edit {
    /// Parses the arguments of the command that has this name in the command table.
    pub fn parse(command: &str, args: Args<'_>) -> Result<Self> {
        let words = &mut Words(args);
        Ok(match command {
            "ft.create" => Self::Create(Schema::parse(args)?.into()),
            "ft.alter" => {
                let index = name(words)?;
                if words.accept("SKIPINITIALSCAN") {
                    return Err(Error::Unsupported("SKIPINITIALSCAN".to_owned()));
                }
                if !(words.accept("SCHEMA") && words.accept("ADD")) || words.0.is_empty() {
                    return invalid("FT.ALTER needs SCHEMA ADD and at least one field");
                }
                if words.0.iter().map(|word| word.len() + 1).sum::<usize>() > ENCODED_MAX {
                    return invalid(format!("A definition is limited to {ENCODED_MAX} bytes"));
                }
                Self::Alter { index, fields: words.collect() }
            }
            "ft.dropindex" => Self::Drop { index: name(words)? },
            "ft.aliasadd" => Self::AddAlias { alias: name(words)?, index: name(words)? },
            "ft.aliasupdate" => Self::UpdateAlias { alias: name(words)?, index: name(words)? },
            "ft.aliasdel" => Self::DeleteAlias { alias: name(words)? },
            _ => return Err(Error::Unsupported(command.to_uppercase())),
        })
    }

    /// Creates an index that has no document to skip, without its `SKIPINITIALSCAN`.
    pub fn create_empty(schema: &Schema) -> Result<Self> {
        Ok(Self::Create(Schema::parse(schema.client_arguments().as_args())?.into()))
    }

    pub fn drop_of(schema: &Schema) -> Self {
        Self::Drop { index: schema.name().to_vec() }
    }

    /// The command, with its name.
    pub fn command(&self) -> OwnedArgs {
        let words = |head: &[&[u8]], tail: Option<&OwnedArgs>| {
            OwnedArgs::from_iter(
                head.iter().copied().chain(tail.into_iter().flat_map(|tail| tail.as_args().iter())),
            )
        };
        match self {
            Self::Create(schema) => words(&[b"FT.CREATE"], Some(&schema.arguments())),
            Self::Alter { index, fields } => words(&[b"FT.ALTER", index, b"SCHEMA", b"ADD"], Some(fields)),
            Self::Drop { index } => words(&[b"FT.DROPINDEX", index], None),
            Self::AddAlias { alias, index } => words(&[b"FT.ALIASADD", alias, index], None),
            Self::UpdateAlias { alias, index } => words(&[b"FT.ALIASUPDATE", alias, index], None),
            Self::DeleteAlias { alias } => words(&[b"FT.ALIASDEL", alias], None),
            Self::Clear => words(&[b"FLUSHDB"], None),
        }
    }

    /// The name of the index or alias that it changes.
    pub fn name(&self) -> &[u8] {
        match self {
            Self::Create(schema) => schema.name(),
            Self::Alter { index, .. } | Self::Drop { index } => index,
            Self::AddAlias { alias, .. } | Self::UpdateAlias { alias, .. } | Self::DeleteAlias { alias } => {
                alias
            }
            Self::Clear => b"",
        }
    }

    /// Applies a client's edit. An error changes nothing.
    pub fn apply(&self, all: &mut Definitions, db: usize) -> Result<()> {
        match self {
            Self::Create(schema) => all.create(db, Arc::clone(schema)),
            Self::Alter { index, fields } => {
                let altered = all.get(db, index).ok_or(Error::UnknownIndex)?.with_fields(fields.as_args())?;
                all.replace(db, altered.into())
            }
            Self::Drop { index } => all.remove(db, index),
            Self::AddAlias { alias, .. } if all.alias_target(db, alias).is_some() => Err(Error::AliasExists),
            Self::AddAlias { alias, index } | Self::UpdateAlias { alias, index } => {
                all.set_alias(db, alias, index)
            }
            Self::DeleteAlias { alias } => all.remove_alias(db, alias),
            Self::Clear => {
                all.clear(db..db + 1);
                Ok(())
            }
        }
    }

    /// Applies a primary's edit, which may have arrived before: in a newer snapshot, or through another shard's import.
    pub fn replay(&self, all: &mut Definitions, db: usize) -> Result<()> {
        match self {
            Self::Create(schema) => all.replace(db, Arc::clone(schema)),
            Self::Alter { index, fields }
                if all.get(db, index).is_some_and(|schema| schema.has_fields(fields.as_args())) =>
            {
                Ok(())
            }
            Self::AddAlias { alias, index } | Self::UpdateAlias { alias, index } => {
                all.set_alias(db, alias, index)
            }
            Self::Alter { .. } | Self::Clear => self.apply(all, db),
            Self::Drop { .. } | Self::DeleteAlias { .. } => self.apply(all, db).or(Ok(())),
        }
    }

    /// The edits that turn `old` into `new`, each with its database.
    pub fn between(old: &Definitions, new: &Definitions) -> Vec<(usize, Self)> {
        let mut edits = Vec::new();
        let mut kept = old.clone();
        for (db, schema) in old.iter().filter(|&(db, schema)| new.get(db, schema.name()) != Some(schema)) {
            let index = schema.name().to_vec();
            if let Some(fields) = new.get(db, &index).and_then(|next| next.fields_added_to(schema)) {
                edits.push((db, Self::Alter { index, fields }));
            } else {
                let _ = kept.remove(db, &index);
                edits.push((db, Self::Drop { index }));
            }
        }
        for (db, alias, _) in kept.aliases().filter(|&(db, alias, _)| new.alias_target(db, alias).is_none()) {
            edits.push((db, Self::DeleteAlias { alias: alias.to_vec() }));
        }
        for (db, schema) in new.iter().filter(|(db, schema)| kept.get(*db, schema.name()).is_none()) {
            edits.push((db, Self::Create(Arc::clone(schema))));
        }
        for (db, alias, index) in new.aliases() {
            if kept.alias_target(db, alias) != Some(index) {
                edits.push((db, Self::UpdateAlias { alias: alias.to_vec(), index: index.to_vec() }));
            }
        }
        edits
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(command: &OwnedArgs) -> Result<Edit> {
        let args = command.as_args();
        Edit::parse(&String::from_utf8_lossy(args.at(0)).to_lowercase(), args.skip(1))
    }

    /// The definitions after each of some random commands.
    fn histories() -> impl Strategy<Value = Vec<Definitions>> {
        let line = prop_oneof![
            "ft\\.create [ab%]? SCHEMA [xy] TAG( SORTABLE)?",
            "ft\\.alter [ab%]? SCHEMA ADD( (x|y|z|SORTABLE|TEXT)( AS w)? (TAG|TEXT|UNF)){1,2}",
            "ft\\.alias(add|update) [ab%]? [ab%]?",
            "ft\\.(aliasdel|dropindex) [ab%]?",
        ];
        prop::collection::vec((0..2_usize, line), 1..60).prop_map(|lines| {
            let mut all = Definitions::default();
            let mut history = Vec::new();
            for (db, line) in lines {
                let before = all.clone();
                if parse(&line.split(' ').collect()).and_then(|edit| edit.apply(&mut all, db)).is_err() {
                    assert_eq!(all, before, "{line}");
                }
                history.push(all.clone());
            }
            history
        })
    }

    proptest! {
        #[test]
        fn any_definitions_are_reached_by_text_and_by_commands(history in histories()) {
            let last = history.last().unwrap();
            prop_assert_eq!(&Definitions::decode(last.encode().as_bytes()).unwrap(), last);
            for old in &history {
                let mut all = old.clone();
                for (db, edit) in Edit::between(old, last) {
                    parse(&edit.command()).unwrap().apply(&mut all, db).unwrap();
                }
                prop_assert_eq!(&all, last);
            }
        }

        #[test]
        fn a_replica_converges_although_its_snapshot_is_newer_than_its_stream(
            history in histories(),
            start: prop::sample::Index,
            snapshot: prop::sample::Index,
        ) {
            let stream = &history[start.index(history.len())..];
            let mut all = snapshot.get(stream).clone();
            for (db, edit) in stream.windows(2).flat_map(|pair| Edit::between(&pair[0], &pair[1])) {
                let _ = edit.replay(&mut all, db);
            }
            prop_assert_eq!(Some(&all), history.last());
        }
    }
}
