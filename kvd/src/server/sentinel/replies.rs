//! A view as the replies of SENTINEL and INFO, with a Sentinel's fields in its order.

use kvd_core::resp::Reply;

use super::view::{Instance, View};

type Fields = Vec<(&'static str, String)>;

impl View {
    pub(in crate::server) fn master_addr(&self) -> Reply {
        if self.master.is_down() {
            return Reply::NullArray;
        }
        let (host, port) = (self.master.host.clone(), self.master.port.to_string());
        Reply::Array(vec![Reply::bulk(host), Reply::bulk(port)])
    }

    pub(in crate::server) fn describe_master(&self) -> Reply {
        let mut fields = self.instance(self.name.clone(), &self.master, "master");
        fields.extend([
            ("role-reported", "master".to_owned()),
            ("config-epoch", self.epoch.to_string()),
            ("num-slaves", self.replicas.len().to_string()),
            ("num-other-sentinels", self.sentinels.len().to_string()),
            ("quorum", self.quorum.to_string()),
            // An election has no time limit. This is Sentinel's default.
            ("failover-timeout", "180000".to_owned()),
            ("parallel-syncs", self.replicas.len().max(1).to_string()),
        ]);
        map(fields)
    }

    pub(in crate::server) fn describe_replicas(&self) -> Reply {
        let describe = |replica: &Instance| {
            let mut fields = self.instance(replica.addr(), replica, "slave");
            let link = if self.master.is_down() { "err" } else { "ok" };
            // Priority 0 marks a replica that is never promoted.
            let priority = if replica.is_voter { 100 } else { 0 };
            fields.extend([
                ("role-reported", "slave".to_owned()),
                ("master-link-down-time", down_ms(&self.master)),
                ("master-link-status", link.to_owned()),
                ("master-host", self.master.host.clone()),
                ("master-port", self.master.port.to_string()),
                ("slave-priority", priority.to_string()),
                ("slave-repl-offset", replica.offset.to_string()),
                ("replica-announced", "1".to_owned()),
            ]);
            map(fields)
        };
        Reply::Array(self.replicas.iter().map(describe).collect())
    }

    pub(in crate::server) fn describe_sentinels(&self) -> Reply {
        let describe = |peer: &Instance| map(self.instance(peer.run_id.clone(), peer, "sentinel"));
        Reply::Array(self.sentinels.iter().map(describe).collect())
    }

    pub(in crate::server) fn check_quorum(&self) -> Reply {
        if self.master.is_down() {
            return Reply::error("NOQUORUM this node does not reach a majority of the voters");
        }
        Reply::simple(format!(
            "OK {} usable Sentinels. Quorum and failover authorization can be reached",
            self.voters_up
        ))
    }

    /// The fields of INFO's `# Sentinel`.
    pub(in crate::server) fn info(&self) -> Fields {
        let master = format!(
            "name={},status={},address={},slaves={},sentinels={}",
            self.name,
            if self.master.is_down() { "odown" } else { "ok" },
            self.master.addr(),
            self.replicas.len(),
            self.sentinels.len() + 1,
        );
        vec![
            ("sentinel_masters", "1".to_owned()),
            ("sentinel_tilt", "0".to_owned()),
            ("sentinel_running_scripts", "0".to_owned()),
            ("sentinel_scripts_queue_length", "0".to_owned()),
            ("master0", master),
        ]
    }

    /// The fields that masters, replicas and Sentinels share.
    fn instance(&self, name: String, instance: &Instance, role: &str) -> Fields {
        let is_master = role == "master";
        let flags = match instance.is_down() {
            true if is_master => format!("s_down,o_down,{role},disconnected"),
            true => format!("s_down,{role},disconnected"),
            false => role.to_owned(),
        };
        let mut fields = vec![
            ("name", name),
            ("ip", instance.host.clone()),
            ("port", instance.port.to_string()),
            ("runid", instance.run_id.clone()),
            ("flags", flags),
            ("last-ok-ping-reply", down_ms(instance)),
        ];
        // Some clients go by these fields, not by the flags.
        if instance.is_down() {
            fields.push(("s-down-time", down_ms(instance)));
            fields.extend(is_master.then(|| ("o-down-time", down_ms(instance))));
        }
        fields.push((
            "down-after-milliseconds",
            self.down_after.as_millis().to_string(),
        ));
        fields
    }
}

fn down_ms(instance: &Instance) -> String {
    let ms = instance
        .down_since
        .map_or(0, |since| since.elapsed().as_millis());
    ms.to_string()
}

fn map(fields: Fields) -> Reply {
    let pair = |(name, value)| (Reply::bulk(name), Reply::bulk(value));
    Reply::Map(fields.into_iter().map(pair).collect())
}
