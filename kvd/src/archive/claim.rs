//! Decides which folder a leader may write to and expire: one that holds only its own history.
//!
//! There is no lock. Two histories may write to one folder for a moment, which is harmless, since
//! their pieces have different names. Each then finds the other's pieces, and leaves for a new one.

use std::io;

use super::folder::{Departure, Folder, Listing, newest_first};
use super::piece::Piece;
use super::source::{Relation, Source};
use super::trace::{InnerHashes, timelines};
use super::{Store, Timeline};

/// Where a leader goes on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Claim {
    pub(crate) folder: Folder,
    /// The last piece of its history, which may be in the parent's folder.
    pub(crate) end: Option<Piece>,
    /// Set if the folder is new. It must be written before any piece.
    pub(crate) departure: Option<Departure>,
}

impl Claim {
    pub(crate) fn resume(folder: Folder, end: Option<Piece>) -> Self {
        Claim {
            folder,
            end,
            departure: None,
        }
    }
}

/// Compares listings with a member's log. The source must be newer than the listings.
pub(crate) struct Judge<'a> {
    pub(crate) store: &'a Store,
    pub(crate) inner: &'a InnerHashes,
    pub(crate) source: Source,
}

/// What one folder is to a member.
struct Verdict<'a> {
    listing: &'a Listing,
    /// Its newest piece that is known to be of the member's history.
    shared: Option<Piece>,
    /// `None` if the folder was left, or is known to hold another history.
    timeline: Option<Timeline>,
}

impl Judge<'_> {
    /// The folder's timeline; `None` if the leader must leave the folder.
    pub(crate) fn own_timeline(&mut self, listing: &Listing) -> io::Result<Option<Timeline>> {
        Ok(self.verdict(listing)?.timeline)
    }

    /// Whether the tail of a folder's log shows no other history.
    pub(crate) fn accepts_tail(&mut self, tail: &Listing) -> io::Result<bool> {
        for piece in newest_first(tail.logs.iter()) {
            if self.source.relation(self.store, piece)? == Relation::Foreign {
                return Ok(false);
            }
        }
        Ok(tail.departures.is_empty())
    }

    fn verdict<'a>(&mut self, listing: &'a Listing) -> io::Result<Verdict<'a>> {
        let (mut shared, mut is_usable) = (None, listing.departures.is_empty());
        for piece in newest_first(listing.pieces()) {
            match self.source.relation(self.store, piece)? {
                Relation::Foreign => is_usable = false,
                Relation::Undecided => {}
                Relation::Purged => break,
                Relation::Own => {
                    shared = Some(*piece);
                    break;
                }
            }
        }
        let mut timeline = None;
        if is_usable {
            let mut all = timelines(self.store, std::slice::from_ref(listing), self.inner)?;
            let only = all.pop().unwrap_or_else(|| Timeline {
                gaps: listing.gaps.clone(),
                ..Timeline::default()
            });
            if all.is_empty() && only.find_conflict(self.store)?.is_none() {
                timeline = Some(only);
            }
        }
        Ok(Verdict {
            listing,
            shared,
            timeline,
        })
    }

    /// Chooses among all folders of a cluster. `last_used` is the previous leader's, if that is
    /// known, and `unused` the one to begin if none can be continued.
    pub(crate) fn claim(
        &mut self,
        listings: &[Listing],
        last_used: Option<Folder>,
        unused: Folder,
    ) -> io::Result<Claim> {
        let verdicts = listings.iter().map(|listing| self.verdict(listing));
        let verdicts = verdicts.collect::<io::Result<Vec<_>>>()?;
        let in_use = |verdict: &&Verdict<'_>| verdict.listing.departures.is_empty();
        let closest = verdicts.iter().max_by_key(|verdict| {
            let shared = verdict.shared.map(|piece| piece.last);
            let is_last_used = Some(verdict.listing.folder) == last_used;
            let is_usable = verdict.timeline.is_some();
            let written = verdict.listing.pieces().map(|it| it.modified_ms).max();
            (shared, is_last_used, in_use(verdict), is_usable, written)
        });
        let Some(closest) = closest else {
            return Ok(Claim::resume(
                last_used.unwrap_or(Folder::first_of(unused.cluster)),
                None,
            ));
        };
        let (folder, end) = (closest.listing.folder, closest.shared);
        // After a gap the log proves nothing. A base follows, so no restore joins the two sides.
        let is_only = verdicts.iter().filter(in_use).count() == 1;
        if closest.timeline.is_some() && (end.is_some() || is_only || Some(folder) == last_used) {
            return Ok(Claim::resume(folder, closest.listing.end()));
        }
        // An earlier leader may have left already, and have written nothing since that proves it.
        let next = end.map_or(0, |piece| piece.last + 1);
        let departures = closest.listing.departures.iter();
        for departure in departures.filter(|it| it.next == next && end.is_some()) {
            match verdicts.iter().find(|it| it.listing.folder == departure.to) {
                None => return Ok(Claim::resume(departure.to, end)),
                Some(child) if child.timeline.is_some() => {
                    return Ok(Claim::resume(departure.to, child.listing.end().or(end)));
                }
                Some(_) => {}
            }
        }
        Ok(Claim {
            folder: unused,
            end,
            departure: Some(Departure {
                from: folder,
                to: unused,
                next,
            }),
        })
    }
}
