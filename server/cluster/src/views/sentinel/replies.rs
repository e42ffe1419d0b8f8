//! The replies of SENTINEL. Every value is a string, and the fields keep Sentinel's positions because some clients index them.
//!
//! A node does not record when an instance's state changed, so those timers count from the instance's last answer.

use std::fmt::Display;

use nuthatch_proto::resp::ReplyWriter;

use super::{Instance, Service};

type Field<'a> = (&'a str, &'a dyn Display);

impl Service {
    /// SENTINEL GET-MASTER-ADDR-BY-NAME.
    pub fn address(&self, reply: &mut ReplyWriter<'_>) {
        reply.array(2);
        reply.bulk(self.primary.endpoint.host.as_bytes());
        reply.bulk_integer(self.primary.endpoint.port.into());
    }

    /// SENTINEL MASTER.
    pub fn primary(&self, reply: &mut ReplyWriter<'_>) {
        let fields: &[Field<'_>] = &[
            ("info-refresh", &self.primary.silence),
            ("role-reported", &"master"),
            ("role-reported-time", &self.primary.silence),
            ("config-epoch", &self.epoch.0),
            ("num-slaves", &self.replicas.len()),
            ("num-other-sentinels", &self.sentinels.len()),
            ("quorum", &self.quorum),
            ("failover-timeout", &self.failover_timeout),
            ("parallel-syncs", &self.replicas.len()),
        ];
        let role = if self.has_failed { "o_down,master" } else { "master" };
        self.write(&self.primary, &self.context.name, role, fields, reply);
    }

    /// SENTINEL REPLICAS.
    pub fn replicas(&self, reply: &mut ReplyWriter<'_>) {
        reply.array(self.replicas.len());
        for replica in &self.replicas {
            let is_link_down = replica.is_down || self.primary.is_down;
            let link = if is_link_down { "err" } else { "ok" };
            let link_down_time = if is_link_down { replica.silence.max(self.primary.silence) } else { 0 };
            let fields: &[Field<'_>] = &[
                ("info-refresh", &replica.silence),
                ("role-reported", &"slave"),
                ("role-reported-time", &replica.silence),
                ("master-link-down-time", &link_down_time),
                ("master-link-status", &link),
                ("master-host", &self.primary.endpoint.host),
                ("master-port", &self.primary.endpoint.port),
                ("slave-priority", &replica.priority),
                ("slave-repl-offset", &replica.offset.0),
                ("replica-announced", &1),
            ];
            self.write(replica, &replica.endpoint, "slave", fields, reply);
        }
    }

    /// SENTINEL SENTINELS.
    pub fn sentinels(&self, reply: &mut ReplyWriter<'_>) {
        reply.array(self.sentinels.len());
        for other in &self.sentinels {
            // Members hold no Sentinel election, so none has voted in one.
            let fields: &[Field<'_>] =
                &[("last-hello-message", &other.silence), ("voted-leader", &"?"), ("voted-leader-epoch", &0)];
            self.write(other, &other.node, "sentinel", fields, reply);
        }
    }

    /// The value of `master0` in INFO.
    pub fn summary(&self) -> String {
        let status = match (self.has_failed, self.primary.is_down) {
            (true, _) => "odown",
            (false, true) => "sdown",
            (false, false) => "ok",
        };
        let (name, address) = (&self.context.name, &self.primary.endpoint);
        let (replicas, sentinels) = (self.replicas.len(), self.sentinels.len() + 1);
        format!("name={name},status={status},address={address},slaves={replicas},sentinels={sentinels}")
    }

    fn write(
        &self,
        instance: &Instance,
        name: &dyn Display,
        role: &str,
        more: &[Field<'_>],
        reply: &mut ReplyWriter<'_>,
    ) {
        let down = if instance.is_down { "s_down," } else { "" };
        let link = if instance.is_connected { "" } else { ",disconnected" };
        let flags = format!("{down}{role}{link}");
        let common: &[Field<'_>] = &[
            ("name", name),
            ("ip", &instance.endpoint.host),
            ("port", &instance.endpoint.port),
            ("runid", &instance.node),
            ("flags", &flags),
            ("link-pending-commands", &u8::from(instance.pending.is_some())),
            ("link-refcount", &1),
            ("last-ping-sent", &instance.pending.unwrap_or(0)),
            ("last-ok-ping-reply", &instance.silence),
            ("last-ping-reply", &instance.silence),
        ];
        let mut fields = common.to_vec();
        for (flag, timer) in [("s_down", "s-down-time"), ("o_down", "o-down-time")] {
            if flags.contains(flag) {
                fields.push((timer, &instance.silence));
            }
        }
        fields.push(("down-after-milliseconds", &self.context.node_timeout));
        fields.extend(more);
        reply.map(fields.len());
        for (field, value) in fields {
            reply.bulk(field.as_bytes());
            reply.bulk(value.to_string().as_bytes());
        }
    }
}
