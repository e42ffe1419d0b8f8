//! Checks after each step that requests get their memory: a transaction and a script under one hash tag, and a pipeline that is read late.

use super::deployment::Deployment;

/// Their replies exceed what a request may take without asking.
const ELEMENTS: usize = 1500;

pub(super) fn check_long_replies(deployment: &Deployment) {
    for shard in &deployment.shards {
        let Some(tag) = shard.tags.first() else { continue };
        let key = format!("{{{tag}}}repeated");
        let mut client = deployment.nodes[shard.members[0]].server.connect();
        let value = "v".repeat(1000);
        let read = [vec!["MGET"], vec![key.as_str(); ELEMENTS]].concat();
        let script = format!(
            "local all = {{}} for i = 1, {ELEMENTS} do all[i] = redis.call('GET', KEYS[1]) end return all"
        );
        let mut pipeline =
            vec![vec!["SET", &key, &value], vec!["MULTI"], vec!["SET", &key, &value], read, vec!["EXEC"]];
        pipeline.extend(vec![vec!["SET", &key, &value]; ELEMENTS]);
        pipeline.extend([vec!["EVAL_RO", &script, "1", &key], vec!["DEL", &key]]);
        let replies = client.run_pipeline(&pipeline);
        let of_transaction = &replies[4].as_elements().expect("EXEC returns an array")[1];
        for reply in [of_transaction, &replies[replies.len() - 2]] {
            assert_eq!(reply.as_elements().map(<[_]>::len), Some(ELEMENTS));
        }
    }
}
