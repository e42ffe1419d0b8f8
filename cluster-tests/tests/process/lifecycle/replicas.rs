//! Checks after each step that a replica's clients see a write before its message, and once WAIT has answered.

use super::deployment::Deployment;
use super::plan::Feature;

pub(super) fn check_order(deployment: &Deployment, step: usize) {
    for shard in &deployment.shards {
        let (Some(tag), Some(&last)) = (shard.tags.first(), shard.members[1..].last()) else { continue };
        let key = format!("{{{tag}}}order");
        let replicas = shard.members.len() - 1;
        let mut writer = deployment.nodes[shard.members[0]].server.connect();
        let replica = &deployment.nodes[last].server;
        let mut reader = replica.connect();
        if deployment.has(Feature::Sharded) {
            reader.run("READONLY");
        } else {
            let mut subscriber = replica.connect();
            subscriber.run("SUBSCRIBE order");
            writer.run_pipeline(&[vec!["SET", &key, "announced"], vec!["PUBLISH", "order", ""]]);
            subscriber.frame().expect("the message arrives");
            assert_eq!(reader.ask(&format!("GET {key}")).expect("a reply").as_text(), Some("announced"));
        }
        writer.run(&format!("SET {key} {step}"));
        assert_eq!(writer.say(&format!("WAIT {replicas} 0")), format!(":{replicas}"));
        assert_eq!(reader.ask(&format!("GET {key}")).expect("a reply").as_text(), Some(&*step.to_string()));
        writer.run(&format!("DEL {key}"));
    }
}
