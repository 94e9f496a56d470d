//! Takes a node out of service that bootstrapped a second cluster in the place of a lost member.
//!
//! The sign is a member of another cluster that dials this address and expects another node id. A
//! blank node then waits to be added again. A node that has taken writes keeps them and is
//! quarantined: the file FENCED keeps it from serving until an operator decides.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Lifecycle;
use crate::data_dir::Stage;
use crate::raft::NodeId;
use crate::raft::transport::Hello;
use crate::{env, exit_code, fs};

const REASON: &str = "this node has stopped serving: it has formed a second cluster on a lost member's \
    empty disk, and another cluster knows its address under another node id. To rejoin, start it on an \
    empty data directory (`kvd snapshot save --from` keeps its writes). To keep it separate, LEAVE it from \
    the other cluster, delete the file FENCED in its data directory and restart it";

/// Whether this node is quarantined.
pub(super) struct Quarantine {
    file: PathBuf,
    imposed: AtomicBool,
}

impl Quarantine {
    pub(super) fn load(data_dir: &Path) -> Self {
        let file = data_dir.join("FENCED");
        let imposed = AtomicBool::new(file.exists());
        Quarantine { file, imposed }
    }

    /// Why the node does not serve, and the remedy; `None` unless it is quarantined.
    pub(super) fn reason(&self) -> Option<&'static str> {
        self.imposed.load(Ordering::Acquire).then_some(REASON)
    }

    fn impose(&self) -> io::Result<()> {
        self.imposed.store(true, Ordering::Release);
        fs::replace_file(&self.file, format!("{REASON}\n").as_bytes())
    }
}

impl Lifecycle {
    /// A member of another cluster expects one of its own members at this node's address.
    pub(super) fn suspect_loss(self: &Arc<Self>, hello: &Hello) {
        let this = self.clone();
        let (peer, expected) = (hello.sender.name.clone(), hello.target);
        env::spawn(async move {
            if let Err(error) = this.stop_second_cluster(&peer, expected).await {
                (this.setup.fatal)(exit_code::IO, &error.to_string());
            }
        });
    }

    async fn stop_second_cluster(&self, peer: &str, expected: NodeId) -> io::Result<()> {
        // The peer dials again.
        let Ok(_one) = self.changing.try_lock() else {
            return Ok(());
        };
        let identity = self.identity();
        if !matches!(identity.stage, Stage::Founding | Stage::Founded) {
            return Ok(());
        }
        if self.give_up_own_cluster(&identity.name).await.is_ok() {
            let mut dir = self.resources.dir.lock();
            dir.adopt(0, &identity.name, self.setup.settings.addresses())
                .map_err(io::Error::other)?;
            tracing::error!(
                %peer,
                "a cluster expects its member {expected:016x} here, but this node started with an \
                 empty data directory: it serves nothing until that cluster adds it with JOIN"
            );
            return Ok(());
        }
        // Only a cluster that still has its first membership can be an accident. One that an operator
        // has grown, recovered or restored must survive the members that it replaced.
        if self
            .core()
            .is_some_and(|core| core.changed_at() == 0 && identity.member)
        {
            self.quarantine.impose()?;
            tracing::error!(%peer, expected = %format!("{expected:016x}"), "{REASON}");
            self.withdraw().await;
        }
        Ok(())
    }
}
