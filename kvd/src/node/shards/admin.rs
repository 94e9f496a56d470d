//! Adds shards, and claims lost slots.

use kvd_core::command::session::shard::Addition;
use kvd_core::keyspace::SlotRange;
use kvd_core::resp::{Reply, refusal};
use kvd_core::shards::{Definitions, Map, Shard, Step};

use super::link::{Depth, Question};
use super::status::FIRST_NAME;
use super::{Outcome, ShardNode, reason};

impl ShardNode {
    pub(super) async fn add(&self, addition: Addition) -> Outcome<Reply> {
        let addr = &addition.raft_addr;
        let cannot = |cause: &str| Reply::error(format!("ERR cannot add {addr}: {cause}"));
        self.look_up([addr]).await;
        self.catch_up().await?;
        if self.routing().shared().is_some() {
            if self.serving_table().await?.state.is_removed() {
                return refusal("ERR this shard has been removed; connect to another shard");
            }
            self.sync().await?;
        }
        let table = self.routing().table();
        let state = table.as_ref().map(|table| &table.state);
        let map = (state.filter(|it| !it.is_copy_in(self.core.cluster))).map(|it| &it.map);
        // The map tells a shard that has been removed about it.
        let question = Question {
            map: map.cloned(),
            ..Question::bare(Depth::Full)
        };
        let new = self
            .describe(addr, &question)
            .await
            .map_err(|it| cannot(&it))?;
        if new.report.cluster == self.core.cluster {
            return Err(cannot("it is a member of this shard"));
        }
        if let Some(theirs) = new
            .map
            .as_ref()
            .filter(|it| Some(it.id) == map.map(|map| map.id) && !it.is_of_stand_in())
        {
            if new.is_copy {
                return Err(cannot(
                    "it is a restored copy of a shard; see 'kvd shard replace'",
                ));
            }
            // An earlier attempt has enlisted it.
            if let Some(shard) = theirs.of_cluster(new.report.cluster) {
                self.learn(shard.cluster, theirs).await?;
                return Ok(Reply::bulk(shard.name.clone()));
            }
        }
        let (capacity, contents) = new
            .capacity
            .zip(new.contents)
            .ok_or(cannot("it has no quorum"))?;
        self.check_capacity(&capacity).map_err(|it| cannot(&it))?;
        if let Some(cause) = contents.occupied {
            return Err(cannot(&cause));
        }
        self.default_login()
            .admits(&contents.login)
            .map_err(cannot)?;
        let name = choose_name(map, addition.name)?;
        if addition.is_check {
            return Ok(Reply::bulk(name));
        }

        let addrs: Vec<_> = new.members.iter().map(|it| &it.raft_addr).collect();
        self.look_up(addrs).await;
        let mut map = self.found().await?;
        let shard = Shard {
            id: self.core.env.random.next(),
            name,
            cluster: new.report.cluster,
            generation: 0,
            version: 0,
            is_removed: false,
            members: new.members,
        };
        map.learn_shard(&shard);
        self.routing().record(&shard, Some(new.report), None, None);
        let enlist = Step::Enlist(shard.id, map.clone(), self.read(Definitions::read).await?);
        let enlisted = self.send(&shard, enlist, None, self.core.settings.write_timeout);
        enlisted.await.map_err(|error| match error.error_prefix() {
            Some("ERR") => cannot(reason(&error)),
            _ => error,
        })?;
        self.commit(&Step::Learn(map)).await?;
        tracing::info!(shard = shard.name, "shard added");
        self.sync().await?;
        Ok(Reply::bulk(shard.name))
    }

    /// Makes this cluster the first shard, unless it is a shard already. Returns the map.
    async fn found(&self) -> Outcome<Map> {
        let random = || self.core.env.random.next();
        let first = Shard {
            id: random(),
            name: FIRST_NAME.to_owned(),
            cluster: self.core.cluster,
            generation: 0,
            version: 0,
            is_removed: false,
            members: self.members(&[]),
        };
        let set = u128::from(random()) << 64 | u128::from(random());
        self.commit(&Step::Found(set, first)).await?;
        self.announce().await?;
        let table = self.routing().table();
        table.map_or(refusal("ERR internal error"), |it| Ok(it.state.map.clone()))
    }

    pub(super) async fn claim(&self, range: SlotRange) -> Outcome<Reply> {
        self.serving_table().await?;
        self.discard_leftovers().await?;
        self.commit(&Step::Claim(range)).await?;
        self.sync().await?;
        Ok(Reply::Ok)
    }
}

/// The wanted name, or else `shardN` with the least number that no shard has had.
fn choose_name(map: Option<&Map>, wanted: Option<String>) -> Outcome<String> {
    let is_taken = |name: &str| map.map_or(name == FIRST_NAME, |map| map.named(name).is_some());
    match wanted {
        Some(name) if is_taken(&name) => {
            refusal(format!("ERR there is a shard named {name} already"))
        }
        Some(name) => Ok(name),
        None => {
            let shards = map.map_or(&[][..], |map| &map.shards);
            let mut names = (1_u32..).map(|number| format!("shard{number}"));
            let unused = names.find(|name| shards.iter().all(|shard| shard.name != *name));
            Ok(unused.expect("there are fewer shards than numbers"))
        }
    }
}
