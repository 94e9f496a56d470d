//! Chooses the timelines that are a running cluster's own past, or refuses and names the choices.

use std::collections::BTreeSet;

use super::tenure::{NEVER, Tenure};
use super::{Archive, Error, History, Timeline};
use crate::progress::Bars;

/// What the shards of a running cluster say about themselves. Empty for a cluster without shards.
#[derive(Debug, Default)]
pub struct RunningSet {
    pub id: Option<u128>,
    pub clusters: Vec<u128>,
    /// The timelines that their leaders write, as far as these have answered.
    pub timelines: Vec<u128>,
}

/// The timelines of one history at one moment.
#[derive(Debug, Default)]
pub struct Selection {
    pub timelines: BTreeSet<u128>,
    /// Those whose cluster was replaced after the moment, so that the archive will get no more.
    pub replaced: BTreeSet<u128>,
}

/// The history of a running cluster, and those from which it was rebuilt.
pub struct Lineage<'a> {
    archive: &'a Archive,
    running: &'a RunningSet,
    /// Its own is the first. Empty if every shard's timeline is a running one.
    histories: Vec<History>,
}

impl RunningSet {
    fn has(&self, timeline: &Timeline) -> bool {
        self.clusters.contains(&timeline.folder.cluster)
    }
}

impl Archive {
    /// Of each forked cluster that runs, keeps only the branch that it writes.
    pub fn follow_branches(&mut self, running: &RunningSet) {
        let mut decided = Vec::new();
        for timeline in &mut self.timelines {
            if running.has(timeline) && running.timelines.contains(&timeline.id) {
                timeline.undecided = None;
                decided.push(timeline.folder.cluster);
            }
        }
        self.timelines.retain(|timeline| {
            running.timelines.contains(&timeline.id) || !decided.contains(&timeline.folder.cluster)
        });
    }

    /// `None` if no running shard has a timeline here.
    pub fn lineage<'a>(
        &'a self,
        running: &'a RunningSet,
        bars: Bars,
    ) -> Result<Option<Lineage<'a>>, Error> {
        if !self.shard_timelines().any(|it| running.has(it)) {
            return Ok(None);
        }
        let mut histories = Vec::new();
        if !self.shard_timelines().all(|it| running.has(it)) {
            histories = self.histories_from(|it| running.has(it), bars)?;
        }
        Ok(Some(Lineage {
            archive: self,
            running,
            histories,
        }))
    }

    /// The timelines from which to load all shards' keys into `running`. `time_ms` is `None` for
    /// the archive's end.
    pub fn select(
        &self,
        running: &RunningSet,
        time_ms: Option<u64>,
        bars: Bars,
    ) -> Result<Selection, Error> {
        let selected = match self.lineage(running, bars)? {
            Some(lineage) => lineage.at(time_ms),
            None => self.select_for_stranger(running, time_ms, &self.histories(bars)?),
        };
        selected.map_err(Error::Unreachable)
    }

    /// All shards' timelines, which the user has chosen.
    pub fn select_all(&self, bars: Bars) -> Result<Selection, Error> {
        let has_all = |history: &History| self.shard_timelines().all(|it| history.has(it));
        if !self.is_plainly_one_history()? && !self.histories(bars)?.iter().any(has_all) {
            let text = "the chosen timelines are of shards that have not served together";
            return Err(Error::Unreachable(text.to_owned()));
        }
        Ok(Selection::of(self.shard_timelines().map(|it| it.id)))
    }

    /// A destination without a timeline gets a history only if no other can be meant.
    fn select_for_stranger(
        &self,
        running: &RunningSet,
        time_ms: Option<u64>,
        histories: &[History],
    ) -> Result<Selection, String> {
        let is_of_set = |it: &&History| it.tenures.iter().any(|it| Some(it.set) == running.id);
        let mut candidates: Vec<_> = histories.iter().filter(|it| it.covers(time_ms)).collect();
        let mut unsharded = self.timelines.iter().filter(|it| it.shard.is_none());
        if histories.iter().any(|it| is_of_set(&it)) {
            candidates.retain(is_of_set);
        } else if let Some(other) = unsharded.find(|it| it.start_ms() <= time_ms.unwrap_or(NEVER)) {
            return Err(format!(
                "the archive holds shards and the cluster {:032x}, and the destination is not one of those shards",
                other.folder.cluster
            ));
        }
        match candidates[..] {
            // Every rebuild descends from the original shards, but not from another rebuild.
            [only] if !is_of_set(&only) || only.tenures.iter().any(|it| it.is_original) => {
                Ok(only.at(time_ms, running))
            }
            [] => Err("no archived shards served at that moment".to_owned()),
            _ => Err(
                "the destination has no timeline in the archive, so its history is unknown"
                    .to_owned(),
            ),
        }
    }

    /// Refuses a moment of `chosen` for the cluster that writes `own`, unless it can be that cluster's
    /// past. Without shards no timeline names its parent, so another cluster's is returned as a guess.
    pub fn check_past(
        &self,
        chosen: u128,
        time_ms: u64,
        own: u128,
    ) -> Result<Option<&Timeline>, Error> {
        let find = |id| self.timelines.iter().find(|it| it.id == id);
        let (Some(chosen), Some(own)) = (find(chosen), find(own)) else {
            return Ok(None);
        };
        if chosen.shard.is_some() || chosen.folder.cluster == own.folder.cluster {
            return Ok(None);
        }
        // A restored timeline starts at the time of its backup, but was written later.
        let was_running = own.pieces().iter().any(|it| it.modified_ms < time_ms);
        let has_rival = self.timelines.iter().any(|it| {
            ![chosen.folder.cluster, own.folder.cluster].contains(&it.folder.cluster)
                && it.start_ms() <= own.start_ms().min(time_ms)
        });
        if chosen.start_ms() >= own.start_ms() || was_running || has_rival {
            return Err(Error::Unreachable(format!(
                "only {chosen} reaches that moment, but the destination writes {own}, which ends \
                 with {}; choose one with --timeline",
                own.end().unwrap_or_default()
            )));
        }
        Ok(Some(chosen))
    }
}

impl Lineage<'_> {
    /// The timelines of all its moments.
    pub fn timelines(&self) -> BTreeSet<u128> {
        let Some(own) = self.histories.first() else {
            return self.archive.shard_timelines().map(|it| it.id).collect();
        };
        let all = own.ancestors(&self.histories).into_iter().chain([own]);
        (all.flat_map(|it| &it.tenures).map(|it| it.timeline)).collect()
    }

    /// The error says why the archive cannot tell.
    pub fn at(&self, time_ms: Option<u64>) -> Result<Selection, String> {
        let Some(own) = self.histories.first() else {
            return Ok(Selection::of(self.timelines()));
        };
        if own.start_ms() <= time_ms.unwrap_or(NEVER - 1) {
            return Ok(own.at(time_ms, self.running));
        }
        let mut begun = own.ancestors(&self.histories);
        begun.retain(|it| it.covers(time_ms));
        let superseded: Vec<_> = (begun.iter())
            .flat_map(|it| it.ancestors(&self.histories))
            .collect();
        begun.retain(|it| !superseded.iter().any(|other| std::ptr::eq(*it, *other)));
        let [parent] = begun[..] else {
            return Err(
                "the destination did not serve yet at that moment, and the archive does \
                        not show which shards it was rebuilt from"
                    .to_owned(),
            );
        };
        let timelines = self.archive.shard_timelines().filter(|it| parent.has(it));
        let end_ms = timelines.filter_map(|it| Some(it.end()?.time_ms)).max();
        if own.start_ms() == NEVER && end_ms < time_ms.or(Some(NEVER)) {
            return Err(
                "the archive does not show yet when the destination began to serve; wait \
                        for its lag"
                    .to_owned(),
            );
        }
        let Selection { timelines, .. } = parent.at(time_ms, self.running);
        Ok(Selection {
            replaced: timelines.clone(),
            timelines,
        })
    }
}

impl History {
    fn at(&self, time_ms: Option<u64>, running: &RunningSet) -> Selection {
        let runs = |it: &Tenure| it.until_ms == NEVER && running.clusters.contains(&it.cluster);
        let mut selection = Selection::default();
        for tenure in self.tenures.iter().filter(|it| it.covers(time_ms)) {
            let mut same_shard = self.tenures.iter().filter(|it| it.shard == tenure.shard);
            match same_shard.find(|it| runs(it) && !runs(tenure)) {
                Some(successor) if !successor.covers(time_ms) => {
                    selection.replaced.insert(tenure.timeline);
                }
                Some(successor) if successor.from_ms > 0 || time_ms.is_none() => continue,
                // The generations in the replayed maps decide.
                _ => {}
            }
            selection.timelines.insert(tenure.timeline);
        }
        selection
    }
}

impl Selection {
    fn of(timelines: impl IntoIterator<Item = u128>) -> Self {
        Selection {
            timelines: timelines.into_iter().collect(),
            replaced: BTreeSet::new(),
        }
    }
}
