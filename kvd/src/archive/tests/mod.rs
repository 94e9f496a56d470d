//! Timelines that are written by hand, with one entry per second.

mod forks;

use super::piece::{Kind, Piece, put_entry};
use super::*;
use crate::progress::hidden;
use crate::raft::fixtures::{group, stamp, stamped};

fn time_of(index: u64) -> u64 {
    (index + 1) * 1000
}

fn piece(kind: Kind, first: u64, last: u64) -> Piece {
    Piece {
        last,
        end_ms: time_of(last),
        modified_ms: time_of(last),
        ..Piece::at(Folder::first_of(1), kind, first, time_of(first))
    }
}

fn timeline(bases: &[u64], logs: &[(u64, u64)], gaps: &[(u64, u64)]) -> Timeline {
    let pieces = |kind, ranges: &[(u64, u64)]| {
        Vec::from_iter(
            ranges
                .iter()
                .map(|(first, last)| piece(kind, *first, *last)),
        )
    };
    Timeline {
        bases: Vec::from_iter(bases.iter().map(|index| piece(Kind::Base, *index, *index))),
        logs: pieces(Kind::Log, logs),
        gaps: pieces(Kind::Gap, gaps),
        ..Timeline::default()
    }
}

fn ranges(timeline: &Timeline) -> Vec<(u64, u64)> {
    let ranges = timeline.ranges().into_iter();
    Vec::from_iter(ranges.map(|range| (range.from.index, range.to.index)))
}

/// An archive whose entries have two batches each.
fn written(root: &std::path::Path, logs: &[(u64, u64)]) -> Archive {
    let location = Location::Directory(root.to_owned());
    let store = Store::open(&location, 0).unwrap();
    for piece in timeline(&[], logs, &[]).logs {
        let mut body = Vec::new();
        for index in piece.first..=piece.last {
            let groups = vec![group(&["INCR", "n"]); 2];
            let entry = stamped(index, stamp(1, time_of(index)), &groups);
            put_entry(&mut body, &entry);
        }
        piece
            .write(&store, &mut |out| out.write_all(&body))
            .unwrap();
    }
    Archive::open(&location, "").unwrap()
}

fn reached(archive: &Archive, moment: Moment) -> Result<u64, String> {
    let plan = archive.plan(moment, hidden);
    plan.map(|plan| plan.target.index)
        .map_err(|error| error.to_string())
}

#[test]
fn a_range_starts_at_a_base_and_ends_at_a_hole() {
    let logs = [(3, 9), (5, 7), (10, 12), (20, 29), (40, 49)];
    let timeline = timeline(&[5, 25], &logs, &[(13, 19)]);
    assert_eq!(ranges(&timeline), [(5, 12), (25, 29)]);
    let holes = timeline.holes().into_iter();
    let holes = holes.map(|hole| (hole.first, hole.last, hole.is_recorded));
    assert!(holes.eq([(13, 19, true), (30, 39, false)]));
    assert!(timeline.lacks_base_for(50));
}

#[test]
fn a_new_gap_needs_a_base_unless_a_follower_has_filled_it() {
    assert!(timeline(&[5], &[(0, 9)], &[(10, 19)]).lacks_base_for(20));
    assert!(!timeline(&[5, 19], &[(0, 9)], &[(10, 19)]).lacks_base_for(20));
    let filled = timeline(&[5], &[(0, 9), (10, 19), (20, 21)], &[(10, 19)]);
    assert!(filled.holes().is_empty() && !filled.lacks_base_for(22));
}

#[test]
fn retention_keeps_every_moment_of_its_period() {
    let logs = Vec::from_iter((0..10).map(|n| (10 * n, 10 * n + 9)));
    for seconds in 0..120 {
        let mut kept = timeline(&[15, 39, 72], &logs, &[]);
        let expired = Vec::from_iter(kept.expired(seconds * 1000).into_iter().copied());
        assert_eq!(expired.is_empty(), seconds >= 80, "{seconds}");
        kept.bases.retain(|piece| !expired.contains(piece));
        kept.logs.retain(|piece| !expired.contains(piece));
        let [(from, 99)] = ranges(&kept)[..] else {
            panic!("{kept:?}");
        };
        assert!(from <= 99_u64.saturating_sub(seconds), "{seconds}");
    }
}

#[test]
fn one_wrong_clock_expires_nothing() {
    let jumps: [fn(&mut Piece); 2] = [|log| log.end_ms <<= 20, |log| log.modified_ms <<= 20];
    for jump in jumps {
        let mut timeline = timeline(&[5, 15], &[(0, 9), (10, 19), (20, 29)], &[]);
        jump(&mut timeline.logs[2]);
        assert!(timeline.expired(100_000).is_empty());
    }
}

#[test]
fn a_time_means_the_last_entry_that_is_not_later() {
    let temp = tempfile::tempdir().unwrap();
    let archive = written(temp.path(), &[(0, 4), (3, 6), (7, 9), (15, 19)]);
    for index in 0..9 {
        for offset in [0, 999] {
            assert_eq!(
                reached(&archive, Moment::Time(time_of(index) + offset)),
                Ok(index)
            );
        }
    }
    for (moment, reason) in [
        (Moment::Time(time_of(12)), "entries 10 to 14 are missing"),
        (Moment::Latest, "can be reached is entry 9 at"),
        (Moment::Time(time_of(19) + 1), "omit the moment"),
        (Moment::Time(1), "the earliest moment is entry 0 at"),
        (Moment::Exact(Target::after(20)), "does not reach"),
        (Moment::Exact("5.3".parse().unwrap()), "no batch 3"),
    ] {
        let error = reached(&archive, moment).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn every_changed_or_missing_byte_of_a_piece_is_harmless_or_named() {
    let temp = tempfile::tempdir().unwrap();
    let archive = written(temp.path(), &[(0, 4), (5, 9)]);
    let piece = archive.timelines[0].logs[1];
    let (path, entries) = (
        temp.path().join(piece.path()),
        piece.entries(&archive.store),
    );
    let (whole, entries) = (std::fs::read(&path).unwrap(), entries.unwrap());
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 0x10;
        for bytes in [&flipped, &whole[..at]] {
            std::fs::write(&path, bytes).unwrap();
            match reached(&archive, Moment::Latest) {
                Ok(_) => assert_eq!(piece.entries(&archive.store).unwrap(), entries),
                Err(error) => assert!(
                    error.contains(&piece.path()) && error.contains("is entry 4 at"),
                    "{at}: {error}"
                ),
            }
        }
    }
}

#[test]
fn a_duplicate_takes_the_place_of_a_damaged_piece() {
    let temp = tempfile::tempdir().unwrap();
    let archive = written(temp.path(), &[(0, 4), (0, 7), (5, 9)]);
    std::fs::write(
        temp.path().join(archive.timelines[0].logs[1].path()),
        "junk",
    )
    .unwrap();
    let plan = archive.plan(Moment::Latest, hidden).unwrap();
    assert_eq!((plan.target.index, plan.warnings.len()), (9, 1));
}

#[test]
fn a_directory_leaves_its_reserve_free() {
    let temp = tempfile::tempdir().unwrap();
    let store = Store::open(&Location::Directory(temp.path().to_owned()), u64::MAX).unwrap();
    let written = piece(Kind::Gap, 1, 2).write(&store, &mut |_| Ok(()));
    assert_eq!(written.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    let gaps = Kind::Gap.path_in(Folder::first_of(1));
    assert!(store.list(&gaps, "").unwrap().is_empty());
}
