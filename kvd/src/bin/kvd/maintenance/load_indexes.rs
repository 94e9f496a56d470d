//! Creates the search indexes and aliases that a load finds missing. Existing ones stay as they are.

use derive_new::new;
use kvd_core::rdb::quoted;
use kvd_core::resp::Reply;
use kvd_core::search::{Recipe, create_args};

use crate::Result;
use crate::client::retry::{COPY_PATIENCE, retry};
use crate::client::shards::Layout;
use crate::client::{Cluster, Endpoint, bytes, field};
use crate::output::{printable, say};

/// A reply, or the text of a refusal that repeating cannot change.
type Outcome = std::result::Result<Reply, String>;

#[derive(new)]
pub(super) struct IndexLoader<'a> {
    cluster: &'a mut Cluster,
    node: &'a Endpoint,
    is_dry_run: bool,
    #[new(default)]
    created: u64,
    #[new(default)]
    existing: u64,
    #[new(default)]
    left_out: u64,
}

impl<'a> IndexLoader<'a> {
    /// Names each index and alias that the cluster refuses, and returns their number.
    pub(super) fn load(mut self, indexes: &[Recipe]) -> Result<u64> {
        let Some(first) = indexes.first() else {
            return Ok(0);
        };
        let obstacle = match Layout::of(self.node) {
            Ok(Layout::Sharded(shards)) if shards.all.len() > 1 => {
                Some("search indexes need a cluster without shards".to_owned())
            }
            // This shows a low feature level or a missing permission, also in a dry run.
            _ => self.call(first, &[b"FT._LIST"])?.err(),
        };
        for index in indexes {
            match &obstacle {
                Some(reason) => self.leave_out(&named(index), reason),
                None => self.load_index(index)?,
            }
        }
        let (created, existing) = (self.created, self.existing);
        if self.is_dry_run {
            say!("search indexes to create: {created}, to leave because they exist: {existing}");
        } else {
            say!("search indexes created: {created}, left because they exist: {existing}");
        }
        Ok(self.left_out)
    }

    fn load_index(&mut self, index: &Recipe) -> Result {
        match self.call(index, &[b"FT.INFO", &index.name])? {
            Ok(info) if name_in(&info) != &index.name[..] => {
                let reason = format!("its name is an alias of {}", quoted(name_in(&info)));
                self.leave_out(&named(index), &reason);
                return Ok(());
            }
            Ok(info) => {
                self.existing += 1;
                if create_args(&info).as_ref() != Ok(&index.args) {
                    say!(
                        "warning: {} exists with another definition, which stays; to get the saved \
                         one, drop it with FT.DROPINDEX and repeat the command",
                        named(index)
                    );
                }
            }
            // If the index exists but the user may not read it, the change is refused too.
            Err(_) => {
                let mut create = vec![&b"FT._CREATEIFNX"[..], &index.name[..]];
                create.extend(index.args.iter().map(|arg| &arg[..]));
                if !self.change(index, &named(index), &create)? {
                    return Ok(());
                }
                self.created += 1;
            }
        }
        (index.aliases.iter()).try_for_each(|alias| self.load_alias(index, alias))
    }

    fn load_alias(&mut self, index: &Recipe, alias: &[u8]) -> Result {
        let subject = format!("the alias {} of {}", quoted(alias), named(index));
        match self.call(index, &[b"FT.INFO", alias])? {
            Ok(info) if name_in(&info) == &index.name[..] => {}
            Ok(info) => {
                let other = quoted(name_in(&info));
                say!("warning: {subject} now means {other}, and stays so");
            }
            Err(_) => {
                self.change(index, &subject, &[b"FT._ALIASADDIFNX", alias, &index.name])?;
            }
        }
        Ok(())
    }

    /// Returns whether the cluster has accepted it.
    fn change(&mut self, index: &Recipe, subject: &str, args: &[&[u8]]) -> Result<bool> {
        if !self.is_dry_run
            && let Err(reason) = self.call(index, args)?
        {
            self.leave_out(subject, &reason);
            return Ok(false);
        }
        Ok(true)
    }

    fn leave_out(&mut self, subject: &str, reason: &str) {
        self.left_out += 1;
        say!("{subject} is left out: {}", printable(reason));
    }

    /// Sends an idempotent request in the index's database, through any failover.
    fn call(&mut self, index: &Recipe, args: &[&[u8]]) -> Result<Outcome> {
        let db = index.db.number().to_string();
        let replied = retry(COPY_PATIENCE, || {
            self.cluster.call(&["SELECT", &db])?;
            self.cluster.call(args)
        });
        match replied {
            Ok(reply) => Ok(Ok(reply)),
            Err(failed) if failed.is_transient => Err(failed.at(self.cluster.member())),
            Err(failed) => Ok(Err(failed.message.trim_start_matches("ERR ").to_owned())),
        }
    }
}

fn named(index: &Recipe) -> String {
    let (name, db) = (quoted(&index.name), index.db.number());
    format!("index {name} in database {db}")
}

/// The index that a reply of FT.INFO describes.
fn name_in(info: &Reply) -> &[u8] {
    bytes(field(info, "index_name"))
}
