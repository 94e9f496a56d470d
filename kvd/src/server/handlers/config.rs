//! CONFIG GET, SET and RESETSTAT.

use bytes::Bytes;

use crate::command::effect::Config;
use crate::resp::{Reply, glob};
use crate::server::connection::Connection;
use crate::server::{Service, settings};

impl<S: Service> Connection<S> {
    pub(super) fn config(&mut self, config: Config) -> Reply {
        // Concurrent changes must not overwrite each other.
        let _one = matches!(config, Config::Set(_))
            .then(|| self.shared.changing.lock().expect("no panic while held"));
        let settings = self.shared.settings();
        match config {
            Config::Get(patterns) => {
                let values = settings::shown(&settings);
                // An exact name is echoed in the client's spelling.
                let matching = values.into_iter().filter_map(|(name, value)| {
                    let is = |pattern: &&Bytes| pattern.eq_ignore_ascii_case(name.as_bytes());
                    let like = |pattern: &Bytes| glob::matches(pattern, name.as_bytes(), true);
                    let written = patterns.iter().find(is).cloned();
                    let like = patterns.iter().any(like).then(|| Bytes::from(name));
                    Some((written.or(like)?, value))
                });
                Reply::Map(
                    matching
                        .map(|(name, value)| (Reply::Bulk(name), Reply::bulk(value)))
                        .collect(),
                )
            }
            Config::Set(pairs) => {
                let names = pairs.iter().map(|(name, _)| name.as_str());
                if let Err(reply) = settings::check_names(&settings, names) {
                    return reply;
                }
                let (mut changed, mut backend) = ((*settings).clone(), Vec::new());
                for (name, value) in pairs {
                    let value = String::from_utf8_lossy(&value);
                    if name == settings::BACKEND_OPTION {
                        backend.push(value.into_owned());
                        continue;
                    }
                    if let Err(reply) = settings::set(&mut changed, &name, &value) {
                        return reply;
                    }
                }
                if changed.clients_max != settings.clients_max
                    && let Err(why) = self.shared.check_clients_max(changed.clients_max)
                {
                    return settings::set_failed("maxclients", &why);
                }
                // Last, because an engine option cannot be rolled back.
                for option in backend {
                    if let Err(why) = self.shared.service.set_backend_option(&option) {
                        return settings::set_failed(settings::BACKEND_OPTION, &why);
                    }
                }
                self.shared.change_settings(changed);
                Reply::Ok
            }
            Config::ResetStat => {
                let expired = self.shared.service.status().expired;
                self.shared.metrics.reset(expired);
                Reply::Ok
            }
            Config::Rewrite => Reply::error("ERR kvd never writes its configuration file"),
        }
    }
}
