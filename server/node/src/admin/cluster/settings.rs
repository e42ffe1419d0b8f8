//! CONFIG SET of what the nodes of a cluster have in common: a proposal to the metadata group.
//!
//! Such options are set apart from the node's own: what is agreed with others and what is not cannot be all or nothing.

use nuthatch_cluster::rebalance::AUTOMATIC;
use nuthatch_cluster::topology::{Property, TopologyChange};
use nuthatch_config::{Config, PerUser, SetError, option};
use nuthatch_proto::resp::Args;

use super::words::text;
use super::{Call, Refusal};
use crate::cluster::control::MetadataHandle;

/// The change that a pair of words asks for.
fn change(name: &str, value: &str) -> Result<TopologyChange, SetError> {
    let Some(key) = Config::common_name(name) else {
        let reason = "set cluster-wide and per-node options in separate commands".to_owned();
        return Err(SetError::Refused { name: name.to_owned(), reason });
    };
    let value = Config::common_value(name, value)?;
    if key == AUTOMATIC && !["yes", "no"].contains(&&*value) {
        let reason = "a running cluster accepts only 'yes' or 'no'".to_owned();
        return Err(SetError::Refused { name: name.to_owned(), reason });
    }
    Ok(TopologyChange::Config { key: key.to_owned(), value: Some(value) })
}

/// The changes that a CONFIG SET asks for.
pub(in crate::admin) fn changes(args: Args<'_>) -> Result<Vec<TopologyChange>, SetError> {
    let words: Vec<_> = args.skip(2).iter().map(text).collect();
    words.chunks_exact(2).map(|pair| change(&pair[0], &pair[1])).collect()
}

/// Whether all values of a CONFIG SET are agreed and in effect here. A proxy port sends it to every member.
pub(in crate::admin) async fn is_repeat(handle: &MetadataHandle, args: Args<'_>) -> bool {
    if !handle.catch_up().await {
        return false;
    }
    let topology = handle.topology();
    handle.replication().await_agreed(topology.changed()).await;
    let is_stored = |change: &TopologyChange| matches!(change, TopologyChange::Config { key, value } if topology.setting(key) == value.as_deref());
    changes(args).is_ok_and(|changes| changes.iter().all(is_stored))
}

/// CLUSTER UNSET.
pub(super) async fn unset(call: &Call<'_>) -> Result<(), Refusal> {
    let mut changes = Vec::new();
    for name in call.args.skip(2).iter().map(text) {
        let option = Config::shared_name(&name)
            .ok_or_else(|| format!("ERR '{name:.128}' is not a shared option; INFO cluster lists them"))?;
        let change = Property::SharedOption(option.to_owned(), None).into();
        if !changes.contains(&change) {
            changes.push(change);
        }
    }
    call.handle.commit(changes).await.map_err(|error| error.to_string())?;
    call.handle.await_members().await;
    Ok(())
}

/// CONFIG SET.
pub(super) async fn set(call: &Call<'_>) -> Result<(), Refusal> {
    let words: Vec<_> = call.args.skip(2).iter().map(text).collect();
    let changes = changes(call.args).map_err(|error| error.to_string())?;
    for pair in
        words.chunks_exact(2).filter(|pair| pair[0].eq_ignore_ascii_case(option!("user-database").name))
    {
        let checked = pair[1].parse::<PerUser>()?.check_databases(call.node.engine.usable_databases());
        checked.map_err(|reason| SetError::Refused { name: pair[0].clone(), reason }.to_string())?;
    }
    // Also where it seems to be set already: what this node knows may be old.
    let index = call.handle.commit(changes).await.map_err(|error| error.to_string())?;
    // Whoever is answered may count on it at once, here.
    call.handle.replication().await_agreed(index).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_names_the_option_and_its_value_as_they_are_kept() {
        let change = |name, value| change(name, value).map_err(|error| error.to_string());
        let setting = |key: &str, value: &str| {
            Ok(TopologyChange::Config { key: key.to_owned(), value: Some(value.to_owned()) })
        };
        assert_eq!(change("Cluster-Durability", "INSYNC"), setting("cluster-durability", "insync"));
        assert_eq!(change("cluster-min-insync", "2"), setting("cluster-min-insync", "2"));
        for (name, value) in [
            ("cluster-durability", "sync"),
            ("cluster-min-insync", "0"),
            ("timeout", "5"),
            (AUTOMATIC, "if-joined"),
        ] {
            let error = change(name, value).expect_err("no such value");
            assert!(error.starts_with("ERR CONFIG SET failed (possibly related to argument"), "{error}");
        }
    }
}
