//! Rows for a cloud volume.

use super::{Method, Row};
use crate::methods::cloud::CloudFigure::{
    self, Backup, BulkLoad, Median, Peak, Reboot, Sessions, Sizes,
};
use crate::methods::cloud::load::{SESSIONS_RATE, USUAL_VALUE_BYTES};
use crate::systems::Spec;

#[rustfmt::skip]
pub(super) const ROWS: &[Row] = &[
    cloud("cloud-1k", "a cache's median SET, 1 kB", "peer", 1, Median(USUAL_VALUE_BYTES)).at_most(0.5),
    cloud("cloud-100", "a cache's median SET, 100 B", "peer", 1, Median(100)).at_most(0.5),
    cloud("cloud-4k", "a cache's median SET, 4 kB", "peer", 1, Median(4000)),
    cloud("cloud3-1k", "a cache's median SET, 1 kB, three nodes", "one peer", 3, Median(USUAL_VALUE_BYTES)),
    cloud("cloud3-100", "a cache's median SET, 100 B, three nodes", "one peer", 3, Median(100)),
    cloud("cloud3-4k", "a cache's median SET, 4 kB, three nodes", "one peer", 3, Median(4000)),
    cloud("cloud-peak", "p99 of SET at three times the rate, ms", "-", 1, Peak).at_most(25.0),
    cloud("cloud3-peak", "p99 of SET at three times the rate, three nodes, ms", "-", 3, Peak).at_most(25.0),
    cloud("cloud-sessions", "p99 of SET, sessions of 4 kB, ms", "-", 1, Sessions(SESSIONS_RATE)).at_most(10.0),
    cloud("cloud-sessions-peak", "p99 of SET, sessions at three times the rate, ms", "-", 1, Sessions(3.0 * SESSIONS_RATE)).at_most(25.0),
    cloud("cloud-sizes", "the steepest step in p99 of SET, 100 B to 1 MB", "the next size", 1, Sizes).at_most(3.0),
    cloud("cloud-reboot", "from a reboot until that rate is served", "reading the files", 1, Reboot).at_most(2.0),
    cloud("cloud-bulk", "reports of a hung disk during loads of 1 GB", "-", 1, BulkLoad).at_most(0.0),
    cloud("cloud3-bulk", "reports of a hung disk during loads of 1 GB, three nodes", "-", 3, BulkLoad).at_most(0.0),
    cloud("cloud3-backup", "p99 of SET during a backup and BGSAVE, three nodes, ms", "-", 3, Backup).at_most(25.0),
];

const fn cloud(
    id: &'static str,
    what: &'static str,
    against: &'static str,
    nodes: u8,
    figure: CloudFigure,
) -> Row {
    Row::new(
        id,
        what,
        against,
        Method::Cloud(nodes, figure, Spec::PEER.empty()),
    )
}
